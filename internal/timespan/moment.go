package timespan

import (
	"errors"
	"strconv"
	"strings"
	"time"
)

// ErrMoment is the error for a text that is not a point in time.
var ErrMoment = errors.New("wants a time such as 12h, 7d, 22:00, yesterday, 2026-03-01 or '2026-03-01 22:00'")

// ParseMoment reads a point in time:
//
//   - a length of time before now: 12h, -12h, "2 days ago"
//   - a day, with an optional time and zone: yesterday, "today 6:00", 2026-03-01T22:00:00+01:00
//   - a time of day, which means the latest such moment: 22:00
//   - now, or a Unix time: @1772400000
//
// Without a zone, the zone of now applies. A bare number is an error, because it could be a year, an
// hour or a number of days.
func ParseMoment(text string, now time.Time) (time.Time, error) {
	text = strings.Join(strings.Fields(text), " ")
	if d, err := sum(strings.TrimPrefix(strings.TrimSuffix(text, " ago"), "-")); err == nil {
		return now.Add(-d), nil
	}
	if digits, ok := strings.CutPrefix(text, "@"); ok {
		if seconds, err := strconv.ParseUint(digits, 10, 36); err == nil {
			return time.Unix(int64(seconds), 0), nil
		}
	}
	day := func(offset int) string {
		return time.Date(now.Year(), now.Month(), now.Day()+offset, 0, 0, 0, 0, time.UTC).Format(time.DateOnly)
	}
	text = strings.NewReplacer("TODAY", day(0), "YESTERDAY", day(-1), "UTC", "Z", "T", " ").Replace(strings.ToUpper(text))
	if text == "NOW" {
		return now, nil
	}
	if t, ok := parseDate(text, now.Location()); ok {
		return t, nil
	}
	for offset := 1; offset >= -2 && strings.Contains(text, ":"); offset-- { // another zone may have another date
		if t, ok := parseDate(day(offset)+" "+text, now.Location()); ok && !t.After(now) {
			return t, nil
		}
	}
	return time.Time{}, ErrMoment
}

func parseDate(text string, local *time.Location) (time.Time, bool) {
	for _, clock := range []string{"", " 15:04", " 15:04:05"} {
		for _, zone := range []string{"", "Z07:00", " Z07:00", "Z0700", " Z0700"} {
			if t, err := time.ParseInLocation("2006-1-2"+clock+zone, text, local); err == nil && (clock != "" || zone == "" || strings.HasSuffix(text, "Z")) {
				return t, true
			}
		}
	}
	return time.Time{}, false
}
