package timespan

import (
	"testing"
	"time"
	_ "time/tzdata"
)

func TestMomentsAreReadInTheUsersZone(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 3, 29, 9, 0, 0, 0, berlin) // summer time began this night
	for text, want := range map[string]string{
		"now": "03-29 07:00", "12h": "03-28 19:00", "-1d": "03-28 07:00", " 2 days  ago": "03-27 07:00",
		"today": "03-28 23:00", "Yesterday": "03-27 23:00", "yesterday 22:00": "03-28 21:00",
		"22:00": "03-28 21:00", "6:30": "03-29 04:30", "6:30 UTC": "03-29 06:30",
		"2026-03-01": "02-28 23:00", "2026-7-1 12:00:00": "07-01 10:00", "2026-03-01T22:00:00.5Z": "03-01 22:00",
		"2026-03-01 22:00 -0500": "03-02 03:00", "2026-03-01T22:00+05:30": "03-01 16:30", "@1772400000": "03-01 21:20",
		"": "", "7": "", "2026": "", "1M": "", "03/01/2026": "", "2026-02-30": "", "25:00": "", "22:00 EST": "", "2026-03-01-22:00": "",
	} {
		got, err := ParseMoment(text, now)
		if (err != nil) != (want == "") || err == nil && got.UTC().Format("01-02 15:04") != want {
			t.Errorf("%q: got %v, %v; want %q", text, got.UTC(), err, want)
		}
	}
}

func FuzzMoment(f *testing.F) {
	f.Add("yesterday 22:00+01:00")
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := ParseMoment(text, time.Unix(1772400000, 0)); err == nil && got.Year() > 9999 {
			t.Fatalf("got %v", got)
		}
	})
}
