package main

import (
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

const plainHelp = `tool - do a thing

Usage: tool [OPTION]... FILE
       tool --list

tool reads FILE.
.profile is such a file.

Options:
  -f, --file FILE             save in FILE, like
                              --other does
      --backup NAME[=*.~N~]   keep it
      --quiet                 don't [ever] print

Options can be shortened.

Exit status: 0, or
  64  wrong usage

Examples:
  tool 'a\b'
`

func TestPageHasSectionsInOrder(t *testing.T) {
	const want = `.TH TOOL 1 "" "lockerd 7" "lockerd manual"
.nh
.ad l
.SH NAME
tool \- do a thing
.SH SYNOPSIS
.nf
\&tool [OPTION]... FILE
\&tool \-\-list
.fi
.SH DESCRIPTION
\&tool reads FILE.
\&.profile is such a file.
.PP
\&Options can be shortened.
.SH OPTIONS
.TP
\fB\&\-f, \-\-file FILE\fR
\&save in FILE, like \-\-other does
.TP
\fB\&\-\-backup NAME[=*.\(tiN\(ti]\fR
\&keep it
.TP
\fB\&\-\-quiet\fR
\&don\(aqt [ever] print
.SH EXIT STATUS
\&0, or
.nf
\&  64  wrong usage
.fi
.SH EXAMPLES
.nf
\&  tool \(aqa\eb\(aq
.fi
`
	if got := parse("tool", "", plainHelp).roff("7"); got != want {
		t.Errorf("got the page\n%s\nwant\n%s", got, want)
	}
}

func TestCompletionsHaveTheOptions(t *testing.T) {
	h := parse("tool", "", plainHelp)
	for _, c := range []struct{ script, want string }{
		{bash(h), `-W '--file --backup --quiet'`},
		{zsh(h), `'*--file[save in FILE, like --other does]:value:_files'`},
		{zsh(h), `'*--quiet[don'\''t \[ever\] print]'`},
		{fish(h), "-l backup -d 'keep it'\n"},
		{fish(h), `-l quiet -d 'don\'t [ever] print'`},
	} {
		if !strings.Contains(c.script, c.want) {
			t.Errorf("this script lacks %s:\n%s", c.want, c.script)
		}
	}
}

func TestPagesDoNotNameTheBuilder(t *testing.T) {
	u, err := user.Current()
	if err != nil {
		t.Skip("this user has no name")
	}
	host, _ := os.Hostname()
	got := impersonal(`(default "` + u.Username + `") (default "` + u.Username + "@" + host + `")`)
	if want := "(default: your user name) (default: USER@HOST)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestEachCommandGetsAPage(t *testing.T) {
	dir := t.TempDir()
	const program = `#!/bin/sh
case $* in
--version) echo Version: 7 ;;
--help) printf 'ctl steers. More.\n\nAvailable Commands:\n  help        Help\n  a-long-command Do it\n\nFlags:\n      --json   JSON\n' ;;
'a-long-command --help') printf 'It does.\n\nAvailable Commands:\n  now         At once\n' ;;
*) echo "$*" ;;
esac
`
	if err := os.WriteFile(dir+"/ctl", []byte(program), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := describe(dir, dir+"/ctl"); err != nil {
		t.Fatal(err)
	}
	want := map[string]string{
		"man/man1/ctl.1":                    "ctl \\- steers\n",
		"man/man1/ctl-a-long-command.1":     "\\- Do it\n",
		"man/man1/ctl-a-long-command-now.1": "\\- At once\n",
		"zsh/site-functions/_ctl":           "completion zsh\n",
	}
	for file, text := range want {
		if got, err := os.ReadFile(filepath.Join(dir, file)); !strings.Contains(string(got), text) {
			t.Errorf("%s has %q, %v; want %q in it", file, got, err, text)
		}
	}
	if pages, _ := filepath.Glob(dir + "/man/man1/*"); slices.Contains(pages, dir+"/man/man1/ctl-help.1") {
		t.Errorf("got the pages %q, want none for the command help", pages)
	}
}

func TestGroupsBecomeSubsections(t *testing.T) {
	h := parse("tool", "", "Daily commands:\n  go  Go\n\nCommands for hosts:\n  stop Stop\n\nCommon options:\n      --a   A\n\nOptions of flock:\n  -b, --b   B\n")
	page := h.roff("7")
	for _, want := range []string{".SH COMMANDS\n.SS Daily commands\n.TP", "Go\n.SS Commands for hosts\n.TP", ".SH OPTIONS\n.SS Common options\n.TP", "A\n.SS Options of flock\n.TP"} {
		if !strings.Contains(page, want) {
			t.Errorf("this page lacks %q:\n%s", want, page)
		}
	}
	if len(h.commands()) != 2 || len(h.options()) != 2 {
		t.Errorf("got %v and %v, want two commands and two options", h.commands(), h.options())
	}
}

func TestBashPassesWholeWordsAndEvaluatesNothing(t *testing.T) {
	const try = `lockersh() { printf '<%s>' "$@" >&3; printf '%s\n' --lock=a:bc '--lock=a:b$(echo x) *'; }
COMP_LINE='lockersh --reason "$(echo y)"  --lock=a:b' COMP_CWORD=7
COMP_POINT=${#COMP_LINE} COMP_WORDS=(lockersh --reason '"$(echo y)"' --lock = a : b)
_lockersh_options lockersh b : 3>&1
printf '[%s]' "${COMPREPLY[@]}"`
	const want = `<__complete><--reason><"$(echo y)"><--lock=a:b>[bc][b$(echo x) *]`
	got, err := exec.Command(testenv.NeedProgram(t, "bash"), "-uc", bash(parse("lockersh", "", plainHelp))+try).CombinedOutput()
	if err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}
