package columns

import (
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestLongCellDoesNotWidenItsColumn(t *testing.T) {
	var out strings.Builder
	c := New(&out, 0)
	long := strings.Repeat("n", 1024)
	fmt.Fprintf(c, "LOCK\tOWNER\tHELD\n%s\tme\t1s\ncafé\tsomebody\t\nbuild\tme\t20s\n", long)
	if err := c.Flush(); err != nil {
		t.Fatal(err)
	}
	want := "LOCK   OWNER     HELD\n" + long + "  me        1s\ncafé   somebody  \nbuild  me        20s\n"
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
}

func TestTableFitsATerminalAndKeepsItsNumbers(t *testing.T) {
	var out strings.Builder
	c := New(&out, minScreen)
	const fence = "1887436800000001"
	fmt.Fprintln(c, "LOCK\tOWNER\tFENCE\tMODE\tPROCESS\tTIME\tLEFT\tQUEUE")
	for _, end := range []string{"1", "2"} {
		fmt.Fprintf(c, "%s\thost.example_4711_ann\t%s\texclusive\thost.example:4711\t1m1s\t-\t3\n", strings.Repeat("é", 500)+end, fence)
	}
	if err := c.Flush(); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(out.String(), "\n")
	for i, line := range lines[1:3] {
		if utf8.RuneCountInString(line) > minScreen || !strings.Contains(line, fence) || !strings.Contains(line, fmt.Sprint("é", i+1, " ")) {
			t.Errorf("got %q, want at most 80 columns, the end of the name and the whole fence", line)
		}
	}
}

func TestWideAndCombiningCharactersLineUp(t *testing.T) {
	const e = "e\u0301"
	for width, want := range map[int]string{
		0: "LOCK        N\n構築ロック  1\n" + strings.Repeat(e, 8) + "    2\n🔒          3\n",
		9: "LOCK    N\n構…ク   1\n" + e + e + e + "…" + e + e + "  2\n🔒      3\n",
	} {
		var out strings.Builder
		c := New(&out, width)
		fmt.Fprintf(c, "LOCK\tN\n構築ロック\t1\n%s\t2\n🔒\t3\n", strings.Repeat(e, 8))
		if err := c.Flush(); err != nil || out.String() != want {
			t.Errorf("got %v and\n%s\nwant\n%s", err, out.String(), want)
		}
	}
	if got := Pad("構築", 6); got != "構築  " {
		t.Errorf("got %q, want two spaces at the end", got)
	}
}

func TestOptionalColumnsGoBeforeACellIsShortened(t *testing.T) {
	for width, want := range map[int]string{
		0: "night/report  FAILED  alpha  03:00", 34: "night/report  FAILED  alpha  03:00",
		33: "night/report  FAILED  03:00", 26: "night/report  FAILED", 15: "nig…ort  FAILED",
	} {
		var out strings.Builder
		c := New(&out, width)
		c.Optional = []string{"HOST", "ENDED"}
		fmt.Fprint(c, "JOB\tSTATE\tHOST\tENDED\nnight/report\tFAILED\talpha\t03:00\n")
		err := c.Flush()
		if err != nil || !strings.HasSuffix(out.String(), "\n"+want+"\n") {
			t.Errorf("width %d: got %q, %v; want %q", width, out.String(), err, want)
		}
	}
}
