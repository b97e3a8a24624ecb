package timespan

import (
	"testing"
	"time"
)

func TestRulesOfPOSIXAreZones(t *testing.T) {
	july := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	for tz, want := range map[string]string{
		"JST-9": "21:00 JST", "CET-1CEST,M3.5.0,M10.5.0/3": "14:00 CEST", "<+0530>-5:30": "17:30 +0530", "UTC0": "12:00 UTC",
		"UTC+3": "09:00 UTC", "AEST-10AEDT,M10.1.0,M4.1.0/3": "22:00 AEST", "Europe/Nowhere": "", "JST": "", "a\nb": "",
	} {
		got := ""
		zone, err := zoneOf(tz, "")
		if err == nil {
			got = july.In(zone).Format("15:04 MST")
		}
		if got != want {
			t.Errorf("TZ=%s: got %q, %v; want %q", tz, got, err, want)
		}
	}
}

func TestDayIsWholeWhereClocksChangeAtMidnight(t *testing.T) {
	const cuba, east = "CST5CDT,M3.2.0/0,M11.1.0/1", "EET-2EEST,M3.5.0/0,M10.5.0/1"
	for _, c := range []struct{ tz, now, day, start, end string }{
		{cuba, "2026-03-10", "2026-03-08", "08 01:00 CDT", "09 00:00 CDT"},
		{cuba, "2026-03-10", "sunday", "08 01:00 CDT", "09 00:00 CDT"},
		{cuba, "2026-03-10", "saturday", "07 00:00 CST", "08 01:00 CDT"},
		{cuba, "2026-03-09", "yesterday", "08 01:00 CDT", "09 00:00 CDT"},
		{cuba, "2026-11-03", "sunday", "01 00:00 CDT", "02 00:00 CST"},
		{east, "2026-03-31", "sunday", "29 01:00 EEST", "30 00:00 EEST"},
		{east, "2026-10-27", "sunday", "25 00:00 EEST", "26 00:00 EET"},
	} {
		zone, err := zoneOf(c.tz, "")
		if err != nil {
			t.Fatal(err)
		}
		now, _ := time.ParseInLocation(time.DateTime, c.now+" 12:00:00", zone)
		m, err := ParseMoment(c.day, now)
		const layout = "02 15:04 MST"
		if start, end := m.Start().Format(layout), m.End(m).Format(layout); err != nil || start != c.start || end != c.end {
			t.Errorf("%+v: got %s until %s, %v", c, start, end, err)
		}
	}
}

func FuzzZoneOf(f *testing.F) {
	f.Add("CET-1CEST,M3.5.0,M10.5.0/3")
	f.Fuzz(func(t *testing.T, tz string) {
		zone, err := zoneOf(tz, "")
		if (zone == nil) == (err == nil) {
			t.Errorf("got %v and %v", zone, err)
		}
	})
}
