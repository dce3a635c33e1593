# Completion of kvorum for bash. The program finds the candidates and quotes them; nothing here evaluates them.

_kvorum() {
    local program=${1/#\~\//$HOME/} kind candidate
    type -P -- "$program" >/dev/null || program=kvorum
    COMPREPLY=()
    {
        read -r kind
        while IFS= read -r candidate; do
            COMPREPLY+=("$candidate")
        done
    } < <(command "$program" completion bash --before="${COMP_LINE:0:COMP_POINT}" --after="${COMP_LINE:COMP_POINT}" \
        --replaced="$2" 2>/dev/null </dev/null)
    # The bash of macOS has no compopt.
    case $kind in
    files) compopt -o default ;;
    directories) compopt -o dirnames ;;
    *) [[ ${COMPREPLY[0]-} == */ ]] && compopt -o nospace ;;
    esac 2>/dev/null
    return 0
}

complete -F _kvorum kvorum
