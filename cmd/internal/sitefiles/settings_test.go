package sitefiles

import (
	"bytes"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/timespan"
)

func TestSettingsAsPeopleTypeThem(t *testing.T) {
	for text, want := range map[string]string{
		"90": "90<nil>", " 2\nmin\r": "2 min<nil>", "OFF": "off<nil>", "0": "off<nil>",
		"1s": "out of range", "8d": "out of range", "-5": "out of range", "": "wants", `5m"`: "wants",
	} {
		if got := fmt.Sprint(ParseFailover(text)); !strings.Contains(got, want) {
			t.Errorf("failover %q: got %s, want %s", text, got, want)
		}
	}
	for text, want := range map[string]string{"procs, FS\r|fs": "[procs fs]", "": "empty", "all": "unknown"} {
		if got := fmt.Sprint(ParseExecutors(strings.Split(text, "|"))); !strings.Contains(got, want) {
			t.Errorf("executors %q: got %s, want %s", text, got, want)
		}
	}
}

func FuzzSettingsAreValidForThePrograms(f *testing.F) {
	for _, text := range []string{DefaultFailover, "1.999", "2", "1w", "1w1s", "procs,fs"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		names, _ := ParseExecutors([]string{text})
		value, _ := ParseFailover(text)
		d, _ := timespan.Parse(value)
		_, err := locker.New(locker.Options{Hosts: []string{"localhost"}, User: "u", Failover: d})
		if err != nil || strings.ContainsAny(fmt.Sprint(value, names), "\"\\\n") {
			t.Errorf("accepted %q: %v", text, err)
		}
	})
}

func TestNodesGetTheDropInsOfTheirExecutors(t *testing.T) {
	for list, want := range map[string]string{"": "", "procs fs": "executors.conf", "checkpoint": "executors.conf jobs.conf"} {
		for _, role := range []keys.Role{keys.Server, keys.Agent, keys.Client} {
			f := folder{Site{Servers: []string{"a"}, Keys: []keys.Key{keys.New()}, Executors: strings.Fields(list)}, role}
			files, err := f.files()
			if err != nil {
				t.Fatal(err)
			}
			for _, name := range []string{"executors.conf", "jobs.conf"} {
				shipped, err := os.ReadFile("../../../deploy/lockerd.service.d/" + name)
				if !f.IsNode() || !strings.Contains(want, name) {
					shipped = nil
				}
				if err != nil || !bytes.Equal(files[name], shipped) {
					t.Errorf("%v with %q: %s is %q, want %q (%v)", role, list, name, files[name], shipped, err)
				}
			}
		}
	}
}
