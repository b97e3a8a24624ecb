package timespan

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// UseTZ makes [time.Local] follow $TZ as date does. Package time knows only zone files, and silently takes
// UTC for a rule of POSIX, such as JST-9. A program calls UseTZ before it starts goroutines. Later calls
// only repeat the error, which says that UTC applies.
var UseTZ = sync.OnceValue(func() error {
	tz := strings.TrimPrefix(os.Getenv("TZ"), ":")
	if tz == "" || tz == "UTC" || time.Local.String() != "UTC" {
		return nil
	}
	zone, err := zoneOf(tz, os.Getenv("TZDIR"))
	if err == nil {
		time.Local = zone
	}
	return err
})

// zoneOf reads a value of TZ that names no file in the usual directories.
func zoneOf(tz, dir string) (*time.Location, error) {
	data := zoneFile(tz)
	if dir != "" {
		file, err := os.ReadFile(filepath.Join(dir, tz))
		if err == nil {
			data = file
		}
	}
	zone, err := time.LoadLocationFromTZData(tz, data)
	if err == nil {
		name, _ := time.Now().In(zone).Zone()
		if name != noZone {
			return zone, nil
		}
	}
	return nil, fmt.Errorf("TZ=%.80q is neither an installed time zone nor a rule such as JST-9, so times are in UTC", tz)
}

// noZone names the zone that applies if the rule in a [zoneFile] is not valid.
const noZone = "?"

// zoneFile returns a file of version 2 (RFC 8536) without transitions. Its footer has the syntax of TZ,
// so package time evaluates the rule.
func zoneFile(rule string) (data []byte) {
	for range 2 { // the block for 32 bits, and that for 64 bits
		data = append(append(data, "TZif2"...), make([]byte, 15)...)
		for _, count := range []uint32{0, 0, 0, 0, 1, uint32(len(noZone) + 1)} { // only one type, and its name
			data = binary.BigEndian.AppendUint32(data, count)
		}
		data = append(append(data, make([]byte, 6)...), noZone+"\x00"...)
	}
	return append(data, "\n"+rule+"\n"...)
}

// wallOf returns the date and time that a clock shows at t, as a time in UTC.
func wallOf(t time.Time) time.Time {
	_, offset := t.Zone()
	return t.UTC().Add(time.Duration(offset) * time.Second)
}

// inZone is the reverse of wallOf. Unlike [time.Date], it keeps midnight at the beginning of its day, also
// if the clocks skip that hour or repeat it.
func inZone(wall time.Time, zone *time.Location) time.Time {
	t := time.Date(wall.Year(), wall.Month(), wall.Day(), wall.Hour(), wall.Minute(), wall.Second(), wall.Nanosecond(), zone)
	if early := wall.Sub(wallOf(t)); early > 0 {
		return t.Add(early)
	}
	_, before := t.Add(-24 * time.Hour).Zone()
	first := wall.Add(-time.Duration(before) * time.Second).In(zone)
	if wall.Hour() == 0 && first.Before(t) && wallOf(first).Equal(wall) {
		return first
	}
	return t
}
