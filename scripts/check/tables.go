package main

import "strings"

// The tests of these packages are quick and read the whole tree, so they run for every change.
var readEverything = []string{"internal/test/module", "scripts/check"}

// portedPrograms repeats the list in scripts/vet-ports.
var portedPrograms = []string{"cmd/dflock", "cmd/lockersh", "cmd/pidwatch", "cmd/pidstat", "cmd/uriexec"}

// hiddenInputs lists each Go file that calls the go command, or goes up to ".." without saying where it
// goes from there. The value has the programs and paths that it uses, beyond its package's imports and
// the files that it names in full. Without an entry, its tests run for every change, and
// TestTablesFitTheCheckout fails.
var hiddenInputs = map[string]string{
	"bench/holders_test.go":                             "cmd/lockerd cmd/lockersh",
	"bench/libraries_test.go":                           "client/python client/node client/java",
	"cluster/internal/adminhttp/deploy_test.go":         "",
	"cluster/internal/console/browsertest/desk_test.go": "cmd/lockerd cmd/lockctl cmd/lockersh",
	"cluster/internal/nodetest/source.go":               "",
	"cluster/internal/view/growth_test.go":              "",
	"fsm/released_test.go":                              "",
	"internal/host/netfs/netfs_test.go":                 "",
	"internal/test/testenv/programs.go":                 "cmd/uriexec",
	"jepsen/cmd/jx/run.go":                              "",
	"jepsen/mistakes/build_test.go":                     "",
	"jepsen/overlay/overlay.go":                         "",
	"jepsen/overlay/overlay_test.go":                    "",
	"jepsen/overlay/repeatable_test.go":                 "",
	"jepsen/internal/run/patch_test.go":                 "",
	"systest/election_test.go":                          "client internal/holding/locker",
	"systest/planted_test.go":                           "",
	"systest/services_test.go":                          "client client/lockertest internal/holding/locker",
	"systest/upgrade_test.go":                           "",
}

// A rule asks for a shell command when one of its paths has changed. Pages do not count.
type rule struct {
	paths, except string // see covers
	command       string
	needs         []string // see hostHas
	manual        bool     // it takes long or needs a special machine, so the plan only names it
}

const packaging = "deploy/lockerd.* deploy/*.service scripts/build-for scripts/install scripts/install-manual scripts/licenses scripts/manpages " +
	"scripts/programs scripts/stage scripts/test-root.sh "

// linters are cheap, and run before the tests.
var linters = []rule{
	{paths: "client/python", command: "make ruff", needs: []string{"ruff"}},
	{paths: "client/python", command: "PATH=/usr/bin:$PATH make mypy", needs: []string{"mypy"}},
	{paths: "client/node scripts/declarations", command: "make lint-node", needs: []string{"biome", "tsc"}},
	{paths: "client/java", command: "make lint-java", needs: []string{"javac"}},
}

// suites run after the tests.
var suites = []rule{
	{paths: "staticcheck.conf", command: "make lint"},
	{paths: "go.mod go.sum scripts/vulncheck", command: "make vulncheck", needs: []string{"curl"}},
	{paths: "scripts/apidiff scripts/apidiff.awk", command: "make apidiff", needs: []string{history}},
	{paths: "scripts/vet-ports", command: "make ports"},
	{paths: "scripts/demo", command: "make demo"},
	{paths: packaging + "deploy/debian scripts/deb scripts/test-deb", command: "make debtest", needs: []string{root, "dpkg-deb"}},
	{paths: packaging + "deploy/rpm scripts/rpm scripts/test-rpm", command: "make rpmtest", needs: []string{root, "rpmbuild"}},
	{paths: "jepsen/overlay", command: "go test -vet=off -count=1 -timeout 60m ./jepsen/overlay"},
	{paths: "jepsen/mistakes", command: "go test -vet=off -count=1 -timeout 60m ./jepsen/mistakes"},
	{paths: "jepsen", except: "jepsen/mistakes jepsen/overlay jepsen/testdata", command: "make jepsen", needs: []string{root, "ip", "nft"}},

	{manual: true, paths: "scripts/simcover", command: "make simcover"},
	{manual: true, paths: "scripts/fuzz", command: "make fuzz"},
	{manual: true, paths: "scripts/nfstest internal/host/netfs", command: "make nfstest"},
	{manual: true, paths: "scripts/machinetest scripts/mutant scripts/nfstest scripts/vmtest/common.sh", command: "make machinetest"},
	{manual: true, paths: "scripts/platformtest scripts/nfstest", command: "make platformtest"},
	{manual: true, paths: packaging + "deploy/debian scripts/vmtest", command: "make vmtest"},
	{manual: true, paths: ".dockerignore deploy/Containerfile deploy/kubernetes deploy/lockerd-copy scripts/kubetest", command: "make kubetest"},
	{manual: true, paths: "scripts/dist scripts/dist-clients scripts/distcheck scripts/sbom", command: "make distcheck"},
	{manual: true, paths: "scripts/time-mounts", command: "scripts/time-mounts"},
	{manual: true, paths: "bench", command: "make versus"},
	{manual: true, paths: ".ci .github .gitignore Makefile scripts/install-criu", command: ".ci/run"},
}

func isPage(file string) bool { return strings.HasSuffix(file, ".md") || covers("docs/images", file) }

func (r rule) covers(file string) bool {
	return !isPage(file) && anyCovers(strings.Fields(r.paths), file) && !anyCovers(strings.Fields(r.except), file)
}
