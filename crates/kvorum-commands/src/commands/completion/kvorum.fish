# Completion of kvorum for fish. The program finds the candidates, and fish quotes them; nothing here evaluates them.

function __kvorum_candidates
    set -l program (commandline -opc | string match -v -r '^\w+=')[1]
    set program (string replace -r '^~/' "$HOME/" -- "$program")
    command -q -- "$program"; or set program kvorum
    command -q -- $program; or return
    set -l before (commandline -cp | string collect)
    set -l after (commandline -p | string collect)
    set after (string sub -s (math (string length -- "$before") + 1) -- "$after" | string collect)
    set -l answer (command $program completion fish --before="$before" --after="$after" 2>/dev/null </dev/null)
    set -l token (commandline -ct)
    switch "$answer[1]"
        case files
            # A command without completions gets files.
            complete -C "__kvorum_files $token"
        case directories
            complete -C "__kvorum_files $token" | string match -r '^[^\t]*/(?=\t|$)'
        case words
            string join -- \n $answer[2..]
    end
end

complete -c kvorum -e
complete -c kvorum -f -a '(__kvorum_candidates)'
