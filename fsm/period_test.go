package fsm

import "testing"

func TestPeriodCoversWeekendsUntilTheJobHasNone(t *testing.T) {
	const hour, day, weekend = Millis(3_600_000), 24, 62
	m := New()
	apply(m, UseFormat{Format: formatPeriods})
	for h := range Millis(10 * 7 * day) {
		officeOnly := h < 7*7*day
		if officeOnly && (h%day < 8 || h%day > 18 || h/day%7 > 4) {
			continue
		}
		m.Apply(Entry{Now: h * hour})
		runOnce(m, "sync", 1000)
		s := m.Schedules()[0]
		if officeOnly && h > 7*day && s.Period != weekend*hour || h%day == 18 && s.Recent != hour {
			t.Fatalf("hour %d: got %+v, want the period of a weekend, and recently an hour", h, s)
		}
		var snapshot []byte
		err := m.Snapshot().Encode(func(b []byte) error { snapshot = append(snapshot, b...); return nil })
		if err == nil {
			m, err = Restore(snapshot)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if s := m.Schedules()[0]; s.Period != hour {
		t.Errorf("after three weeks without a pause: got %+v, want the period of an hour", s)
	}
}
