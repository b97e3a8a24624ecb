package view

import "testing"

func TestCommandLineShowsAtMostTwelveDigitsOfASecret(t *testing.T) {
	const start, secret = "lockersh --ticket 17-", "0123456789abcdef0123456789abcdef"
	for n := 13; n <= len(secret); n++ {
		if got := HideTickets(start + secret[:n]); got != start+"..." {
			t.Errorf("cut after %d digits: got %q", n, got)
		}
	}
	const other = "export --id 550e8400-e29b-41d4-a716-446655440000"
	if got := HideTickets(other); got != other {
		t.Errorf("got %q, want %q", got, other)
	}
}
