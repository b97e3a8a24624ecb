package fsm

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func taggedResult() Result {
	return Result{Code: Cancelled, Slots: []uint32{3}, Takes: []uint32{0, 1}, Behind: true, Tickets: []Ticket{300}}
}

func taggedEvent() Event { return Event{Kind: EventGranted, Slots: []uint32{3}, Takes: []uint32{0, 1}} }

func TestTaggedFieldsReachOtherNodes(t *testing.T) {
	r, _, err := DecodeResult(AppendResult(nil, taggedResult()))
	if err != nil || !reflect.DeepEqual(r, taggedResult()) {
		t.Errorf("got %+v, %v", r, err)
	}
	e, _, err := DecodeEvent(AppendEvent(nil, taggedEvent()))
	if err != nil || !reflect.DeepEqual(e, taggedEvent()) {
		t.Errorf("got %+v, %v", e, err)
	}
}

func TestNoTaggedFieldIsSkipped(t *testing.T) {
	for fields, want := range map[string]error{
		"\x01\x01\x00": nil, "\x7f\x01\x00": ErrNewer, "\x00": ErrCorrupt, "\x01\x00\x00": ErrCorrupt, "\x01\x01": ErrCorrupt,
	} {
		r := reader{b: []byte(fields)}
		r.someTags(new(Acquire).tagged)
		if err := r.end(); !errors.Is(err, want) {
			t.Errorf("%q: got %v, want %v", fields, err, want)
		}
	}
}

func TestFieldsNeedTheLatestFormatOfTheirTags(t *testing.T) {
	for written, want := range map[string]uint64{"": 0, "\x01\x0d": 7, "\x01\xff": 8, "\x60\xff": 9, "\xa0": 10, "\xe0\x10": 11, "\x40\xf8": 12} {
		var list tags
		set := true
		for _, tag := range []byte(written) {
			list.flag(tag, &set)
		}
		if list.format != want {
			t.Errorf("the tags %v need format %d, want %d", []byte(written), list.format, want)
		}
	}
}

// A field whose tag has no format would reach nodes that cannot read it.
func TestEachTagHasAFormat(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	function, field := regexp.MustCompile(`(?ms)^func [^\n]*\w\(t \*tags[,)].*?^}`), regexp.MustCompile(`\bt\.\w+\((\w+),`)
	var used []byte
	for _, file := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, call := range field.FindAllStringSubmatch(strings.Join(function.FindAllString(string(source), -1), "\n"), -1) {
			tag, err := strconv.ParseUint(call[1], 10, 8)
			if err != nil {
				t.Fatalf("%s: write the tag of %s as a number", file, call[0])
			}
			used = append(used, byte(tag))
		}
	}
	for tag := range 256 {
		isUsed, format := slices.Contains(used, byte(tag)), formatOfTag(byte(tag))
		if isUsed != (format != 0) {
			t.Errorf("tag %d: its use by a field is %v, but formatOfTag returns %d", tag, isUsed, format)
		}
	}
}
