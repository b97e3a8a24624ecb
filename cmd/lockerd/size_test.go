package main

import "testing"

func FuzzSize(f *testing.F) {
	sizes := map[string]byteSize{"200M": 200 << 20, " 1.5 GiB": 3 << 29, "2tb": 2 << 40, "500": 0, "1M": 0, "1,5G": 0, "-1G": 0, "9999999T": 0}
	for text := range sizes {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var got byteSize
		err := got.Set(text)
		if want, known := sizes[text]; known && got != want || (err == nil) != (got > 0) {
			t.Fatalf("%q: got %d, %v", text, got, err)
		}
	})
}
