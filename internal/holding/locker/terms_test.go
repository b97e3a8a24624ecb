package locker_test

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

// slotNumber is a number, or one for each pool.
type slotNumber struct {
	bare  uint32
	named map[string]uint32
}

func (n *slotNumber) UnmarshalJSON(b []byte) error {
	if b[0] == '{' {
		return json.Unmarshal(b, &n.named)
	}
	return json.Unmarshal(b, &n.bare)
}

func TestRequestsGetTheSameAnswersAsInPython(t *testing.T) {
	f, err := os.Open("../../rules/request/testdata/cases.json")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var cases []struct {
		Locks, Priority       int32
		Every, Shared, Newest bool
		Take, Slots           slotNumber
		Lease, Replace        float64
		Timeout               *int
		Ticket, Error         string
	}
	d := json.NewDecoder(f)
	d.DisallowUnknownFields()
	err = d.Decode(&cases)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range cases {
		o := locker.Options{
			All: c.Every, Shared: c.Shared, Newest: c.Newest, Take: c.Take.bare, Slots: c.Slots.bare, Priority: c.Priority, Try: c.Timeout != nil,
			Lease: time.Duration(c.Lease * 1e9), Replace: c.Replace > 0, Notice: time.Duration(c.Replace * 1e9), Ticket: c.Ticket,
			Amounts: map[string]locker.Amount{},
		}
		for i := range max(1, c.Locks) {
			o.Locks = append(o.Locks, fmt.Sprint(i))
		}
		for _, pools := range []map[string]uint32{c.Take.named, c.Slots.named} {
			for name := range pools {
				o.Amounts[name] = locker.Amount{Take: c.Take.named[name], Slots: c.Slots.named[name]}
			}
		}
		_, err := locker.New(o)
		if (err == nil) != (c.Error == "") || !strings.Contains(fmt.Sprint(err), c.Error) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
