package main

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
)

func TestOutageIsReportedOnceAndOnlyIfItLasts(t *testing.T) {
	for _, c := range []struct {
		args     string
		terminal bool
		want     []int // the seconds with a message
	}{
		{"c", false, []int{31}},
		{"c", true, []int{1, 31, 61}},
		{"--connect-tries 4 c", false, []int{1}},
	} {
		opt, err := options.Parse(strings.Fields("--lock x "+c.args), false)
		if err != nil {
			t.Fatal(err)
		}
		var got []int
		report := newRunState(opt).retryFilter(c.terminal)
		for _, second := range []int{1, 31, 61} {
			if report(time.Unix(int64(second), 0)) {
				got = append(got, second)
			}
		}
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%+v: got messages at %v", c, got)
		}
	}
}
