package systest

import (
	"regexp"
	"testing"
)

func TestEachCommandThatAPauseAffectsNamesIt(t *testing.T) {
	d := newResultsDesk(t)
	calls := []string{"lockersh --lock deploy/web --try true", "lockersh --lock deploy/web --timeout 1 true", "lockctl reserve --reason test --try deploy/web"}
	for _, c := range []struct{ begin, end, says string }{
		{"pause deploy/web", "resume deploy/web", `has stopped the grants for the lock "deploy/web" (freeze)`},
		{"pause 'deploy/*'", "resume 'deploy/*'", `has stopped the grants for the prefix "deploy/" (freeze)`},
		{"drain --host $(hostname)", "resume --node $(hostname)", "ago (freeze); an administrator ends that"},
	} {
		d.expect(0, "^Paused", "lockctl "+c.begin+" --reason freeze")
		for _, call := range calls {
			d.expect(75, regexp.QuoteMeta(c.says), call+" 2>&1")
		}
		d.expect(0, "^Resumed", "lockctl "+c.end)
	}
	d.expect(0, `\(freeze\): see lockctl pauses`, "lockctl pause 'deploy/*' --reason freeze; lockctl why deploy/web")
	d.expect(1, `\(freeze\): to end that, run lockctl resume 'deploy/\*'`, "lockctl resume deploy/web 2>&1")
	d.expect(0, `stay held back, .*\(freeze\)`, "lockctl pause deploy/web; lockctl resume deploy/web 2>&1")
}

func TestErrorUnderALibrarysLockOpensAFailureOnlyWithAJobName(t *testing.T) {
	d := newResultsDesk(t)
	const fail = `fail() { mkfifo in; lockersh --stdio "$@" <in | { exec 3>in; read granted; printf '3\nrelease\n' >&3; cat; }; rm in; }; `
	d.expect(0, `(?s)released.* 3 .*OK`, fail+"fail --lock record; lockctl runs record; lockctl jobs --check record")
	d.expect(1, "FAILED", fail+"fail --lock export --job export; lockctl jobs --check export")
}
