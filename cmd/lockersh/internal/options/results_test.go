package options

import (
	"strconv"
	"strings"
	"testing"
)

func TestOptionsForResults(t *testing.T) {
	parse := func(line string) (*Options, error) {
		return site{goos: "linux", terminal: true}.parse(strings.Split("--lock|a|"+line+"|true", "|"))
	}
	s, err := parse("--job|night run|--success-status| 024, 255,|--success-status=143|--log|x")
	if err != nil || s.locker.Job.Name != "night run" || s.locker.Job.Attended || !s.Success.Has(24) || !s.Success.Has(255) || !s.Success.Has(143) || s.Success.Has(20) {
		t.Errorf("got %+v, %v", s, err)
	}
	for line, want := range map[string]string{
		"--job|": "empty", "--job| ": "empty", "--job|a\nLOCK": "control", "--job|" + strings.Repeat("x", 1025): "1024",
		"--success-status|256": "0 to 255", "--success-status|TERM": "128 plus", "--success-status|,": "0 to 255", "--success-status|3|--exec": "--exec",
	} {
		_, err := parse(line)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.30q: got %v, want %q", line, err, want)
		}
	}
}

func FuzzStatusListHasOnlyItsNumbers(f *testing.F) {
	f.Add("24, 143")
	f.Fuzz(func(t *testing.T, text string) {
		var l statusList
		err := l.Set(text)
		for status := -1; status <= 256; status++ {
			if err == nil && l.set.Has(status) && !strings.Contains(text, strconv.Itoa(status)) {
				t.Fatalf("%q has %d", text, status)
			}
		}
	})
}

func TestWrongStatusIsNamedOnce(t *testing.T) {
	_, err := parseArgs([]string{"--lock", "a", "--release", "--status", "300"})
	if err == nil || strings.Count(err.Error(), "300") != 1 || !strings.Contains(err.Error(), "0 to 255") {
		t.Errorf("got %v", err)
	}
}
