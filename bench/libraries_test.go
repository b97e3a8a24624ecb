package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestLibraryIsComparedWithTheBestPeerOfEachRound(t *testing.T) {
	rounds := func(rates ...float64) [][]cost {
		var costs []cost
		for _, r := range rates {
			costs = append(costs, cost{turn{r, 2, 3}, 1.5})
		}
		return [][]cost{costs}
	}
	var out strings.Builder
	err := printLibraries(&out, "", []int{16}, []*library{
		{name: "ours", python: true, costs: rounds(200, 60, 400)},
		{name: "Go", costs: rounds(900, 900, 900)},
		{name: "a", peer: true, costs: rounds(100, 10, 50)},
		{name: "b", peer: true, costs: rounds(50, 20, 100)},
	})
	want := regexp.MustCompile(`\n16 +ours +200 +2.00 +3.00 +1.50 +3.00\n16 +Go +900 .* -\n`)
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

func TestOptionsOfLibraries(t *testing.T) {
	o, err := parse([]string{"--libraries", "--alone", "--source", ".."})
	if err != nil || !slices.Equal(o.clients, []int{1, 16}) {
		t.Errorf("got %+v and %v, want 1 and 16 threads", o, err)
	}
	for args, want := range map[string]string{"--source missing": "--source", "--source .. --keys": "excludes"} {
		_, err := parse(strings.Fields("--libraries --alone " + args))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want one with %q", args, err, want)
		}
	}
}
