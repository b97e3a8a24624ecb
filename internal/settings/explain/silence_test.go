package explain

import (
	"regexp"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestWhyExplainsAPinAsLockershDoes(t *testing.T) {
	for _, cause := range []string{WritesTo("/nfs/db"), "sudo (4711)", "container db", ""} {
		for _, hasNode := range []bool{true, false} {
			h := api.Hold{Lock: "x", Fence: 7, Host: "w1", Failover: 1000, Pinned: true, PinnedBy: cause, RebootFrees: hasNode}
			why, own := States(h)[0].Text.String(), Outlook{Hold: h}.String()
			if !strings.HasPrefix(why, own) || !strings.Contains(own, cause) {
				t.Errorf("why says %q, and lockersh %q", why, own)
			}
			if strings.Contains(why, "reboot") != hasNode || strings.Contains(why, "--fence 7 x") == hasNode {
				t.Errorf("with a node: %v; the advice is %q", hasNode, why)
			}
		}
	}
}

func TestOutlookKeepsAFileNameOnOneLine(t *testing.T) {
	const path = "/nfs/a\nb\x1b[2J"
	for _, o := range []Outlook{{Risk: path}, {Hold: api.Hold{Pinned: true, PinnedBy: WritesTo(path)}}} {
		if strings.ContainsAny(o.String(), "\n\x1b") {
			t.Errorf("got %q", o.String())
		}
	}
}

func TestAPinByDockerNamesTheSafeOption(t *testing.T) {
	for cause, option := range map[string]string{"docker (7)": "--docker", "docker-compose (7)": "--docker", "container docker": "--lease", "sudo (7)": "--lease"} {
		got := Outlook{Hold: api.Hold{Pinned: true, PinnedBy: cause}}.String()
		if !strings.Contains(got, "lockersh "+option+" would") {
			t.Errorf("got %q, want %s", got, option)
		}
	}
}

func TestAdviceGivesTheSafeWayFirstAndThePriceOfOthers(t *testing.T) {
	for want, o := range map[string]Outlook{
		"put sudo in front of lockersh.*--lease.*that work may go on":   {Hold: api.Hold{Pinned: true, PinnedBy: "rsync (7)"}},
		"--hold would.*even if the job still runs$":                     {ToMove: "--hold"},
		"--failover would let it move, unless.*sudo$":                   {ToMove: "--failover"},
		"--failover alone would not.*put sudo in front":                 {ToMove: "--failover", WouldPin: "rsync (7)"},
		"docker run in place of docker exec$":                           {Hold: api.Hold{Pinned: true, PinnedBy: DockerExec + " (7)"}},
		"exec in db.*docker run in place":                               {Hold: api.Hold{Pinned: true, PinnedBy: DockerExec + " in db"}},
		"; bazel --batch would":                                         {Hold: api.Hold{Pinned: true, PinnedBy: "bazelisk (7)"}},
		"; lockersh --failover on the command line would":               {Hold: api.Hold{Pinned: true, PinnedBy: "ssh (7)"}},
		"; gradle --no-daemon would":                                    {Hold: api.Hold{Pinned: true, PinnedBy: "gradle (7)"}},
		"; podman without sudo, --remote":                               {Hold: api.Hold{Pinned: true, PinnedBy: "podman (7)"}},
		"^the hold of an inner call is pinned by writes.*not fail over": {Hold: api.Hold{Failover: 1000}, PartPinnedBy: WritesTo("/nfs")},
	} {
		if !regexp.MustCompile(want).MatchString(o.String()) {
			t.Errorf("got %q, want %s", o.String(), want)
		}
	}
}

func TestWhyGivesEachStepForAHoldOnNFSOnce(t *testing.T) {
	silent, unwatched := &api.Doubt{State: api.HostSilent}, &api.Doubt{State: api.HostUnwatched}
	for name, h := range map[string]api.Hold{
		"running":               {},
		"silent":                {Doubt: silent, NeedsPerson: true},
		"silent, with its node": {Doubt: silent, NeedsPerson: true, RebootFrees: true},
		"unwatched":             {Doubt: unwatched},
		"unconfirmed":           {Standing: api.StandingUnconfirmed, NeedsPerson: true},
	} {
		h.Lock, h.Fence, h.Host, h.Failover = "db", 7, "w1", 1000
		h.Pinned, h.PinnedBy, h.PinKind, h.Writes = true, WritesTo("/nfs"), "writes", &api.Writes{Kind: "seen"}
		got := whyOf(h)
		steps := []string{"switch it off", "lockctl forget w1", SyncStep, "lockctl break --now --fence 7 db"}
		if h.RebootFrees {
			steps = []string{"reboot it", "switch it off", "lockctl forget w1"}
		}
		for _, step := range steps {
			if n := strings.Count(got, step); n != 1 {
				t.Errorf("%s: got %q %d times in\n%s", name, step, n, got)
			}
		}
	}
}

func whyOf(h api.Hold) string {
	why := api.Why{Lock: h.Lock, Holds: 1, Holders: []api.Holder{{Hold: h}}}
	return strings.Join(LinesWithFates(why, func(string) bool { return false }), "\n")
}

func TestTimeLimitPromisesNothingForADeadHostWithAFailoverTime(t *testing.T) {
	for want, h := range map[string]api.Hold{
		"while its host answers, --hold ends it after 2m0s": {Failover: 300_000},
		"; --hold ends it after 2m0s in any case":           {},
	} {
		if got := (Outlook{Hold: h, Limit: 120_000}).String(); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	}
}
