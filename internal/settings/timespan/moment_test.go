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
		"13pm": "", "mo": "", "monday 9": "", "monday friday": "",
		"": "", "7": "", "2026": "", "1M": "", "03/01/2026": "", "2026-02-30": "", "25:00": "", "22:00 EST": "", "2026-03-01-22:00": "",
	} {
		got, err := ParseMoment(text, now)
		if (err != nil) != (want == "") || err == nil && got.Start().UTC().Format("01-02 15:04") != want {
			t.Errorf("%q: got %v, %v; want %q", text, got.Start().UTC(), err, want)
		}
	}
}

func FuzzMoment(f *testing.F) {
	f.Add("yesterday 22:00+01:00")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := ParseMoment(text, time.Unix(1772400000, 0))
		if err == nil && (got.Start().Year() > 9999 || got.End(got).Before(got.Start())) {
			t.Fatalf("got %v", got)
		}
	})
}

func TestEndOfAPeriodFollowsItsBeginning(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 4, 1, 13, 0, 0, 0, berlin) // the Wednesday after summer time began
	for _, c := range []struct{ since, until, want string }{
		{"9:00", "17:00", "04-01 09:00 to 04-01 17:00"},
		{"10pm", "6 a.m.", "03-31 22:00 to 04-01 06:00"},
		{"9am yesterday", "noon", "03-31 09:00 to 03-31 12:00"},
		{"Sat at 10:30 PM", "6:00", "03-28 22:30 to 03-29 06:00"},
		{"2026-01-05", "midnight", "01-05 00:00 to 01-06 00:00"},
		{"monday", "friday", "03-30 00:00 to 04-04 00:00"},
		{"wednesday", "wed", "04-01 00:00 to 04-02 00:00"},
		{"last wednesday", "thurs 5pm", "03-25 00:00 to 03-26 17:00"},
		{"yesterday", "yesterday", "03-31 00:00 to 04-01 00:00"},
		{"yesterday", "today", "03-31 00:00 to 04-01 00:00"},
		{"2026-02-01", "2026-03-01", "02-01 00:00 to 03-01 00:00"},
		{"3d", "12:00", "03-29 13:00 to 04-01 12:00"},
		{"2h", "17:00", "04-01 11:00 to 04-01 17:00"},
	} {
		since, err1 := ParseMoment(c.since, now)
		until, err2 := ParseMoment(c.until, now)
		got := since.Start().Format("01-02 15:04 to ") + until.End(since).Format("01-02 15:04")
		if got != c.want || err1 != nil || err2 != nil {
			t.Errorf("%+v: got %s, %v, %v", c, got, err1, err2)
		}
	}
}
