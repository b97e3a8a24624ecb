package main

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/creack/pty"

	"github.com/lockerd/lockerd/transport"
)

var typedLists = map[string]string{
	"\ufeffw1:1\r\n\r\n w2:2 # the second\r3,w1:1\u00a0[::1]:4": "[w1:1 w2:2 here:3 ::1:4]",

	"# nothing\n": "empty", "w1:": "a pid must", ":7": "no host", "w1 7": "a pid must", "w\x001\x00": "UTF-16", "ann@w1:7": "neither",
}

func TestListsAsPeopleWriteThem(t *testing.T) {
	check := func(text, want string) {
		list, err := readProcesses([]string{"-"}, strings.NewReader(text), "here")
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(list.order)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%.50q: got %.200s, want %s", text, got, want)
		}
	}
	for text, want := range typedLists {
		check(text, want)
	}
	var many []byte
	for pid := range transport.MaxWatches + 1 {
		many = fmt.Appendln(many, pid+1)
	}
	check(string(many), "at most")
	check(strings.Repeat(" ", maxList+1), "longer than")
}

func FuzzRemainingListCanBeReadAgain(f *testing.F) {
	for text := range typedLists {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		list, err := readProcesses([]string{"-"}, strings.NewReader(text), "here")
		if err != nil {
			return
		}
		again, err := readProcesses([]string{list.without(nil)}, nil, "here")
		if err != nil || fmt.Sprint(again) != fmt.Sprint(list) {
			t.Errorf("got %v, %v; want %v", again, err, list)
		}
	})
}

func TestBarrierStatuses(t *testing.T) {
	live, dead := startSleep(t), startSleep(t)
	end(dead)
	pids := strings.NewReplacer("LIVE", pidOf(live), "DEAD", pidOf(dead))
	for args, want := range map[string]string{
		"--wait DEAD localhost:DEAD": "0 ", "--wait LIVE DEAD --any": "0 DEAD\n", "--wait --timeout 0.1 LIVE": "75 LIVE\n",
		"--wait": "64 ", "--wait -": "64 ", "--wait --pid LIVE DEAD": "64 ", "--any --pid LIVE true": "64 ", "--wait --timeout x DEAD": "64 ",
	} {
		cmd := command(t, strings.Fields(pids.Replace(args))...)
		out, _ := cmd.Output()
		if got := fmt.Sprint(status(cmd), " ", string(out)); got != pids.Replace(want) {
			t.Errorf("%s: got %q, want %q", args, got, want)
		}
	}
}

func TestTerminalShowsHowManyRemain(t *testing.T) {
	first, second := startSleep(t), startSleep(t)
	cmd := command(t, "--wait", pidOf(first), pidOf(second))
	tty, err := pty.Start(cmd)
	if err != nil {
		t.Fatal(err)
	}
	defer tty.Close()
	t.Cleanup(func() { end(cmd) })
	_ = tty.SetReadDeadline(time.Now().Add(time.Minute))
	end(first)
	in := bufio.NewReader(tty)
	for _, want := range []string{"\r2 of 2 processes remain", "\r1 of 2 processes remain"} {
		got, err := in.ReadString('n')
		if got != want {
			t.Fatalf("got %q, %v; want %q", got, err, want)
		}
	}
}

func TestSilentPidstatdGetsAWarning(t *testing.T) {
	t.Parallel()
	silent, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	_, port, _ := net.SplitHostPort(silent.LocalAddr().String())
	cmd := command(t, "--wait", "--timeout", "60", "--port", port, "127.0.0.1:1")
	errs, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer end(cmd)
	line, _ := bufio.NewReader(errs).ReadString('\n')
	if !strings.Contains(line, "start lockerd or pidstatd there") {
		t.Errorf("got %q, want a warning with the remedy", line)
	}
}

func TestAbsentBarePidAfterARemoteOneIsRefused(t *testing.T) {
	live, dead := startSleep(t), startSleep(t)
	end(dead)
	pids := strings.NewReplacer("LIVE", pidOf(live), "DEAD", pidOf(dead))
	for text, want := range map[string]string{
		"w1:7 DEAD": "w1:DEAD or localhost:DEAD", "w1:7 w2:7\nLIVE\nDEAD 2000000000": "w2:DEAD",
		"DEAD w1:7": "", "w1:7 LIVE": "", "w1:7 localhost:DEAD": "", "w1:7 localhost:LIVE DEAD": "",
	} {
		list, err := readProcesses([]string{pids.Replace(text)}, nil, "localhost")
		if err != nil {
			t.Fatal(err)
		}
		err = list.checkMissingHost()
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), pids.Replace(want)) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
