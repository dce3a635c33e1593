#compdef kvorum
# Completion of kvorum for zsh. The program finds the candidates, and zsh quotes them; nothing here evaluates them.

_kvorum() {
    local program=${${(Q)words[1]}/#\~\//$HOME/} line expl
    local -a answer described folders others
    whence -p -- "$program" >/dev/null || program=kvorum
    answer=("${(@f)$(command "$program" completion zsh --before="${(j: :)words[1,CURRENT-1]} ${words[CURRENT]}" \
        --after=" ${(j: :)words[CURRENT+1,-1]}" 2>/dev/null </dev/null)}")
    case $answer[1] in
    files | directories)
        compset -P 1 '--[^=]#='
        if [[ $answer[1] == files ]]; then _files; else _files -/; fi
        return
        ;;
    esac
    for line in "${(@)answer[2,-1]}"; do
        case $line in
        *$'\t'*) described+=("${line/$'\t'/:}") ;;
        */) folders+=("$line") ;;
        *) others+=("$line") ;;
        esac
    done
    local -i matches=$compstate[nmatches]
    (($#described)) && _describe 'command or option' described
    _description values expl value
    compadd "$expl[@]" -S '' -a folders
    compadd "$expl[@]" -a others
    ((compstate[nmatches] > matches))
}

if [[ $funcstack[1] == _kvorum ]]; then
    _kvorum "$@"
else
    compdef _kvorum kvorum
fi
