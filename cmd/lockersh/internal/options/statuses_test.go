package options

import "testing"

func FuzzStatusesSurviveAMigration(f *testing.F) {
	for _, text := range []string{"", "24", "143, 24", "0,255", "256", "x"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		set, err := ParseStatuses(text)
		if err != nil {
			return
		}
		again, err := ParseStatuses(FormatStatuses(set))
		if err != nil || again != set {
			t.Errorf("%q has become %q, with the error %v", text, FormatStatuses(again), err)
		}
	})
}
