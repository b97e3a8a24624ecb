# Judges the report of scripts/apidiff. A change is a break unless the report calls it compatible, or a section on upgrades
# has the report's whole line in backticks, as in `client: Try: removed`. The page may wrap that line.
# A heading of the third level only groups the steps of its section.
# Usage: awk -v release=COMMIT -f scripts/apidiff.awk UPGRADING.md REPORT
{ $1 = $1 } # this leaves one blank between words
FILENAME == ARGV[1] { if (/^##? /) isStep = /^## Upgrade from /; if (isStep) steps = steps " " $0; next }
/^Incompatible changes/ { compatible = 0; next }
/^Compatible changes/ { compatible = 1; next }
compatible { additions++; print; next }
index(steps, "`" substr($0, 3) "`") { print "announced", $0; next }
{ breaks++; print "BREAK", $0 }
END {
	printf "apidiff: %d breaks and %d additions since %s\n", breaks, additions, release
	if (breaks) print "apidiff: undo each break, or quote its line in backticks in an upgrade step of UPGRADING.md"
	exit breaks > 0
}
