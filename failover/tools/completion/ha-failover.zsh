#compdef failover failover-agent doctor backup
# Completion for zsh: the program itself says what fits.
local -a found
found=(${(f)"$($words[1] --complete "${(@)words[2,CURRENT]}" 2>/dev/null)"})
found=(${found%%$'\t'*})
if [[ "$found" = :files ]]; then
    _files
else
    compadd -a found
fi
