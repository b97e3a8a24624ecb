package product

import (
	"runtime/debug"
	"testing"
)

func TestBuildsOfOneVersionDiffer(t *testing.T) {
	const commit, digest = "0123456789abcdef", "linux-amd64.00c0ffee"
	for _, c := range []struct{ version, module, commit, modified, want string }{
		{"1.2.3", "v1.2.3", "", "", "1.2.3"},
		{"1.2.3", "v1.2.3", commit, "false", "1.2.3"},
		{"1.0.0+0123456789ab", "v0.0.0-20260102030405-0123456789ab", commit, "false", "1.0.0+0123456789ab"},
		{"1.0.0", "v0.0.0-20260102030405-0123456789ab", commit, "false", "1.0.0+0123456789ab"},
		{"1.2.3+dirty", "v1.2.3+dirty", commit, "true", "1.2.3+dirty." + digest},
		{"1.0.0", "(devel)", "", "", "1.0.0+" + digest},
	} {
		info := &debug.BuildInfo{Main: debug.Module{Version: c.module}, Settings: []debug.BuildSetting{
			{Key: "vcs.revision", Value: c.commit}, {Key: "vcs.modified", Value: c.modified},
		}}
		if got := buildOf(c.version, info, func() string { return digest }); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestOnlyAnotherPlatformExcusesAnotherDigest(t *testing.T) {
	own := "1.0.0+" + ownDigest()
	for other, want := range map[string]bool{
		own: false, "1.0.0+plan9-arm.00c0ffee": false,
		own[:len(own)-8] + "00c0ffee": true, "1.0.1+plan9-arm.00c0ffee": true, "1.0.0": true, "1.0.0+0123456789ab": true,
	} {
		if got := Differ(own, other); got != want {
			t.Errorf("%s and %s: got %v, want %v", own, other, got, want)
		}
	}
}
