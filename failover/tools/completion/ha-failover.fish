# Completion for fish: the program itself says what fits.
function __ha_failover
    set -l words (commandline -opc)
    set -l typed (commandline -ct)
    set -l found ($words[1] --complete $words[2..] "$typed" 2>/dev/null)
    if test "$found" = :files
        __fish_complete_path "$typed"
    else if set -q found[1]
        printf '%s\n' $found
    end
end
for program in failover failover-agent doctor backup
    complete -c $program -f -a '(__ha_failover)'
end
