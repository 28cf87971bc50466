#compdef dkc
# Asks dkc for the candidates, each as WORD or WORD:DESCRIPTION.
_dkc() {
    # zsh would quote the tilde of a candidate.
    if [[ $PREFIX == '~'* ]]; then
        _files
        return
    fi
    local candidate result=1
    local -a whole partial
    for candidate in ${(f)"$(_CLAP_IFS=$'\n' _CLAP_COMPLETE_INDEX=$((CURRENT - 1)) DKC_COMPLETE=zsh \
        dkc -- "${words[@]}" 2>/dev/null)"}; do
        # No space follows a directory or a parameter's name.
        if [[ ${candidate%%:*} == *[/=] ]]; then
            partial+=("$candidate")
        else
            whole+=("$candidate")
        fi
    done
    _describe -V values whole && result=0
    _describe -V values partial -S '' && result=0
    return result
}

# If this file is in $fpath, zsh runs it for the first Tab.
if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    _dkc "$@"
else
    compdef _dkc dkc
fi
