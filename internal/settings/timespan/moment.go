package timespan

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"
)

// errMoment is the error for a text that is not a point in time.
var errMoment = errors.New("wants a time such as 12h, 7d, 22:00, 9am, yesterday, monday, 2026-03-01 or '2026-03-01 22:00'")

// Moment is a point in time as a user has named it. Its meaning can depend on its place in a period: see
// [Moment.Start] and [Moment.End].
type Moment struct {
	at       time.Time
	wall     time.Time // of a day or a time of day: see wallOf. It differs from at if the clocks have skipped it.
	every    int       // the name fits again after so many days; 0 if it never does
	wholeDay bool      // a day without a time
	relative bool      // a length of time before now
}

// ParseMoment reads a point in time:
//
//   - a length of time before now: 12h, -12h, "2 days ago"
//   - a day, with an optional time and zone: yesterday, "today 6:00", 2026-03-01T22:00:00+01:00
//   - a weekday, with an optional time: monday, "fri 5pm", "last monday" (which is never today)
//   - a time of day: 22:00, 9am, "9:30 pm", noon, midnight
//   - now, or a Unix time: @1772400000
//
// Without a zone, the zone of now applies. A bare number is an error, because it could be a year, an
// hour or a number of days.
func ParseMoment(text string, now time.Time) (Moment, error) {
	text = strings.Join(strings.Fields(text), " ")
	if d, err := sum(strings.TrimPrefix(strings.TrimSuffix(text, " ago"), "-")); err == nil {
		return Moment{at: now.Add(-d), relative: true}, nil
	}
	if digits, ok := strings.CutPrefix(text, "@"); ok {
		if seconds, err := strconv.ParseUint(digits, 10, 36); err == nil {
			return Moment{at: time.Unix(int64(seconds), 0)}, nil
		}
	}
	text = strings.ToUpper(text)
	if text == "NOW" {
		return Moment{at: now}, nil
	}
	offset, every, text := cutDay(text, now.Weekday())
	text = strings.NewReplacer("NOON", "12:00", "MIDNIGHT", "0:00", "A.M.", "AM", "P.M.", "PM", "UTC", "Z", "T", " ").Replace(text)
	wholeDay := !strings.ContainsAny(text, ":M")
	if every == 1 {
		if t, wall, ok := parseDate(text, now.Location()); ok {
			return Moment{at: t, wall: wall, wholeDay: wholeDay}, nil
		}
		if wholeDay {
			return Moment{}, errMoment
		}
	}
	for try := range 4 {
		day := time.Date(now.Year(), now.Month(), now.Day()+offset-try*every, 0, 0, 0, 0, time.UTC)
		t, wall, ok := parseDate(strings.TrimSpace(day.Format(time.DateOnly)+" "+text), now.Location())
		if ok && (every == 0 || !t.After(now)) {
			return Moment{at: t, wall: wall, every: every, wholeDay: wholeDay}, nil
		}
	}
	return Moment{}, errMoment
}

// cutDay takes the name of a day out of a text in upper case. It returns the latest day that the text
// can mean, counted from today, and [Moment.every].
func cutDay(text string, today time.Weekday) (offset, every int, rest string) {
	words := strings.Fields(strings.NewReplacer(", ", " ", " AT ", " ", "LAST ", "LAST-").Replace(text))
	for i, word := range words[:min(len(words), 4)] {
		rest = strings.Join(slices.Concat(words[:i], words[i+1:]), " ")
		switch word {
		case "TODAY":
			return 0, 0, rest
		case "YESTERDAY":
			return -1, 0, rest
		}
		word, last := strings.CutPrefix(word, "LAST-")
		for back := range 7 {
			name := strings.ToUpper(((today + 7 - time.Weekday(back)) % 7).String())
			switch {
			case len(word) < 3 || !strings.HasPrefix(name, word):
			case last && back == 0:
				return -7, 7, rest
			default:
				return -back, 7, rest
			}
		}
	}
	return 1, 1, text // in another zone, it may be tomorrow already
}

func parseDate(text string, local *time.Location) (t, wall time.Time, ok bool) {
	for _, clock := range []string{"", " 15:04", " 15:04:05", " 3PM", " 3 PM", " 3:04PM", " 3:04 PM"} {
		for _, zone := range []string{"", "Z07:00", " Z07:00", "Z0700", " Z0700"} {
			switch t, err := time.ParseInLocation("2006-1-2"+clock+zone, text, local); {
			case err != nil:
			case zone == "":
				wall, _ = time.Parse("2006-1-2"+clock, text) // it has just been parsed
				return inZone(wall, local), wall, true
			case clock != "" || strings.HasSuffix(text, "Z"):
				return t, wallOf(t), true
			}
		}
	}
	return t, wall, false
}
