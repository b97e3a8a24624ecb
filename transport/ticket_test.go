package transport

import (
	"strings"
	"testing"
)

const someTicket = "47-5f0c1e7a9b3d4c68a2e1f09876543210"

func TestTicketsSurviveFilesAndPasting(t *testing.T) {
	for _, text := range []string{someTicket + "\r\n", "\ufeff" + someTicket, ` "` + strings.ToUpper(someTicket) + `"`} {
		if got, err := ParseTicket(text); err != nil || got.Text() != someTicket {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "47", someTicket[:33], someTicket + "00", someTicket[2:], "47-" + strings.Repeat("0", 32)} {
		if _, err := ParseTicket(text); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}

func FuzzParseTicket(f *testing.F) {
	f.Add(someTicket)
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := ParseTicket(text); err == nil {
			if again, _ := ParseTicket(got.Text()); again != got {
				t.Errorf("%q: got %v, and then %v", text, got, again)
			}
		}
	})
}
