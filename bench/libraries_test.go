package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestLibraryIsComparedWithEachPeerOfItsLanguageWithinTheRounds(t *testing.T) {
	rounds := func(rates ...float64) [][]cost {
		var costs []cost
		for _, r := range rates {
			costs = append(costs, cost{turn: turn{r, 2, 3}, cpu: 1.5})
		}
		return [][]cost{costs}
	}
	var out strings.Builder
	err := printLibraries(&out, "", []int{16}, []*library{
		{language: "Node", variant: "TLS", costs: rounds(200, 60, 400)},
		{language: "Go", variant: "TLS", costs: rounds(900, 900, 900)},
		{language: "Node", variant: "a", peer: true, costs: rounds(100, 10, 50)},
		{language: "Node", variant: "b", peer: true, costs: rounds(50, 20, 100)},
		{language: "Java", variant: "c", peer: true, costs: rounds(1, 1, 1)},
	})
	want := regexp.MustCompile(`\n16 +Node, TLS +200 +2.00 +3.00 +1.50 +6.00 of a, 4.00 of b\n16 +Go, TLS +900 .* -\n16 +Node, a +50 .* -\n`)
	if err != nil || !want.MatchString(out.String()) {
		t.Errorf("got %v and\n%s", err, &out)
	}
}

func TestDriverGivesItsTimesOrItsError(t *testing.T) {
	d, err := startDriver(t.Context(), nil, []string{"/bin/sh", "-c", `read n ms; echo ${n}000 ${n}000 ${ms}000; read x; echo "error: no server" >&2`})
	if err != nil {
		t.Fatal(err)
	}
	defer d.stop()
	c, err := d.pairs(2, 50*time.Millisecond)
	if err != nil || c.turn[p50] != 2 {
		t.Errorf("got %v and %v, want a median of 2 ms", c, err)
	}
	_, err = d.pairs(1, time.Millisecond)
	if err == nil || !strings.Contains(err.Error(), "no server") {
		t.Errorf("got the error %v, want that of the program", err)
	}
}

func TestCPUTimeIncludesAHelperThatStillRuns(t *testing.T) {
	// The helper works for 10 ticks, answers, and stays until its input ends.
	const helper = `read x
		while read -r stat </proc/$$/stat; set -- $stat; [ $((${14} + ${15})) -lt 10 ]; do :; done
		echo 1000; read x`
	d, err := startDriver(t.Context(), nil, []string{"/bin/sh", "-c", `/bin/sh -c "$0"; exit`, helper})
	if err != nil {
		t.Fatal(err)
	}
	defer d.stop()
	defer d.in.Close()
	c, err := d.pairs(1, time.Millisecond)
	if err != nil || c.cpu < 50 {
		t.Errorf("got %v ms and %v, want about 100 ms", c.cpu, err)
	}
}

func TestWarmUpLastsUntilTheLanguageHasCompiledItsCode(t *testing.T) {
	for _, c := range []struct {
		language string
		length   time.Duration
		turns    string
	}{
		{"Go", time.Second, "1"},
		{"Node", time.Second, "3"},
		{"Java", time.Second, "45"}, // it reaches the limit
		{"Java", 100 * time.Millisecond, "1"},
	} {
		// Each turn has 1,000 pairs, and the driver counts the turns on stderr.
		script := `while read x; do n=$((n + 1)); echo $n >&2; echo "$0"; done`
		d, err := startDriver(t.Context(), nil, []string{"/bin/sh", "-c", script, strings.Repeat("1 ", 1000)})
		if err != nil {
			t.Fatal(err)
		}
		err = (&library{language: c.language, driver: d}).warm(1, c.length)
		turns := d.stop()
		if err != nil || turns != c.turns {
			t.Errorf("%+v: got %s turns and %v", c, turns, err)
		}
	}
}

func TestMissingPeerLibraryIsLeftOutWithALine(t *testing.T) {
	o := options{servers: 3, peers: map[string]string{"etcd": "etcd"}}
	works, fails := []string{"/bin/sh", "-c", "exit 0"}, []string{"/bin/sh", "-c", "exit 1"}
	var notes strings.Builder
	found := o.usable(t.Context(), []peerLibrary{
		{name: "a", server: etcdPeer, probe: fails, install: "install a"},
		{name: "b", server: etcdPeer, probe: works},
		{name: "c", server: zooKeeperPeer, probe: works},
		{name: "d", server: disklessRedisPeer, probe: works},
	}, &notes)
	want := regexp.MustCompile(`^.* a is left out.*install a\n.* c is left out.*--zookeeper\n.* d is left out.*--servers 1\n$`)
	if len(found) != 1 || found[0].name != "b" || !want.MatchString(notes.String()) {
		t.Errorf("got %+v and\n%s", found, &notes)
	}
}

func TestOptionsOfLibraries(t *testing.T) {
	o, err := parse([]string{"--libraries", "--alone", "--source", ".."})
	if err != nil || !slices.Equal(o.clients, []int{1, 16}) {
		t.Errorf("got %+v and %v, want 1 and 16 threads", o, err)
	}
	for args, want := range map[string]string{"--source missing": "--source", "--source .. --keyless": "excludes"} {
		_, err := parse(strings.Fields("--libraries --alone " + args))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want one with %q", args, err, want)
		}
	}
}

func TestOptionsOfCommands(t *testing.T) {
	o, err := parse([]string{"--commands", "--alone"})
	if err != nil || !slices.Equal(o.clients, []int{1, 8}) {
		t.Errorf("got %+v and %v, want 1 and 8 jobs", o, err)
	}
	_, err = parse([]string{"--commands", "--libraries"})
	if err == nil || !strings.Contains(err.Error(), "excludes") {
		t.Errorf("got the error %v for two kinds of comparison", err)
	}
}

func TestFailedCommandIsNotTimed(t *testing.T) {
	var out strings.Builder
	err := drive(strings.NewReader("1 1000\n"), &out, func(int) error { return runCommand(t.Context(), []string{"/bin/sh", "-c", "exit 3"}) })
	if err == nil || out.Len() > 0 {
		t.Errorf("got the error %v and the times %q", err, &out)
	}
}
