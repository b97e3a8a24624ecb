package schema

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

func TestNoTaggedFieldIsSkipped(t *testing.T) {
	for fields, want := range map[string]error{
		"\x01\x01\x00": nil, "\x7f\x01\x00": wire.ErrNewer, "\x00": wire.ErrCorrupt, "\x01\x00\x00": wire.ErrCorrupt, "\x01\x01": wire.ErrCorrupt,
	} {
		r := wire.Reader{Rest: []byte(fields)}
		readSomeTags(&r, new(Acquire).tagged)
		if err := r.End(); !errors.Is(err, want) {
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
