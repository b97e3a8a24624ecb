package product

import "testing"

func TestVersionNamesTheTagOrTheCommit(t *testing.T) {
	for _, c := range []struct{ module, want string }{
		{"", release},
		{"(devel)", release},
		{"v1.2.3", "1.2.3"},
		{"v1.2.3+dirty", "1.2.3+dirty"},
		{"v1.2.4-0.20260102030405-0123456789ab", "1.2.4-0.20260102030405-0123456789ab"},
		{"v0.0.0-20260102030405-0123456789ab", release + "+0123456789ab"},
		{"v0.0.0-20260102030405-0123456789ab+dirty", release + "+0123456789ab.dirty"},
	} {
		if got := fromModule(c.module); got != c.want {
			t.Errorf("the module version %q gives %q, want %q", c.module, got, c.want)
		}
	}
}
