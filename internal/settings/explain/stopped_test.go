package explain

import (
	"slices"
	"testing"
)

var slotLists = map[string]string{
	"1": "1", " 3, 0 1\r\n": "0-1,3", "4-7,05,": "4-7", "4294967295": "4294967295", "0-8191": "0-8191",
	"": "", ",": "", "-1": "", "1-": "", "3-1": "", "1 - 3": "", "gpu1": "", "1.0": "", "4294967296": "", "0-8192": "", "0-4294967295": "",
}

func TestListsOfSlotsAsPeopleTypeThem(t *testing.T) {
	for typed, want := range slotLists {
		numbers, err := ParseSlotRanges(typed)
		if got := SlotRanges(numbers); got != want || (err != nil) != (want == "") {
			t.Errorf("%q: got %q, %v; want %q", typed, got, err, want)
		}
	}
}

func FuzzParseSlotRanges(f *testing.F) {
	for typed := range slotLists {
		f.Add(typed)
	}
	f.Fuzz(func(t *testing.T, typed string) {
		numbers, _ := ParseSlotRanges(typed)
		again, _ := ParseSlotRanges(SlotRanges(numbers))
		if !slices.Equal(numbers, again) || len(numbers) > maxRangeNumbers {
			t.Errorf("%q gives %v, and then %v", typed, numbers, again)
		}
	})
}
