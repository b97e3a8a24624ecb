package jobs_test

import (
	"bytes"
	"cmp"
	"reflect"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

func encode(s jobs.Saved, format uint64) (data []byte) {
	w := &wire.ChunkWriter{Write: func(chunk []byte) error {
		data = append(data, chunk...)
		return nil
	}}
	s.Write(w, format)
	w.Flush(0)
	return data
}

func decode(data []byte, format uint64) (book jobs.Book, err error) {
	r := &wire.Reader{Rest: data}
	book.Read(r, format, nil)
	return book, cmp.Or(r.Err, r.End())
}

func sortedResults(book *jobs.Book) []*jobs.Result {
	return slices.SortedFunc(slices.Values(book.All()), func(a, b *jobs.Result) int { return a.Compare(b.JobID) })
}

// busyBench has each kind of result that its format knows.
func busyBench(format uint64) *bench {
	b := newBench()
	b.format = format
	all := []job{unnamed.with(func(j *job) { j.lock, j.digest = "plain", 0 })}
	if format >= schema.FormatCalls {
		all = append(all, named, unnamed.with(func(j *job) { j.digest = 2 }))
		b.At(b.tick(), b).NoteLost(b.request(named.with(func(j *job) { j.lock = "lost" })), nil, schema.CauseNodeGone, "its node is gone")
	}
	if format >= schema.FormatSameJob {
		all = append(all, implied.with(func(j *job) { j.lock = "nightly" }))
	}
	for _, j := range all {
		for _, status := range []uint8{1, 0, 2, 3, 4, 5, 6} {
			b.run(j, status)
		}
	}
	b.dismiss(schema.Dismiss{Selection: schema.Selection{Lock: "quiet"}, By: "ann", For: 60_000})
	return b
}

func TestEachFormatReadsBackAllThatItKnows(t *testing.T) {
	for format := uint64(schema.FormatResults); format <= schema.LatestFormat; format++ {
		b := busyBench(format)
		data := encode(b.Save(), format)
		read, err := decode(data, format)
		if err != nil || !reflect.DeepEqual(sortedResults(&read), sortedResults(&b.Book)) || !slices.Equal(read.Mutes(), b.Mutes()) {
			t.Errorf("format %d: got the error %v, or other results or mutes", format, err)
		}
		if !bytes.Equal(encode(read.Save(), format), data) {
			t.Errorf("format %d: the same results have other bytes", format)
		}
	}
}

func TestForgottenFailuresAreReadBack(t *testing.T) {
	b := newBench()
	b.flood()
	read, err := decode(encode(b.Save(), b.format), b.format)
	if err != nil || len(read.Forgotten()) == 0 || !slices.Equal(read.Forgotten(), b.Forgotten()) {
		t.Errorf("got %+v and the error %v, want %+v", read.Forgotten(), err, b.Forgotten())
	}
}

func TestSavedResultsStayAsTheyWere(t *testing.T) {
	b := busyBench(schema.LatestFormat)
	saved := b.Save()
	before := encode(saved, b.format)
	b.run(named, 7)
	b.run(named, 0)
	b.dismiss(schema.Dismiss{Selection: schema.Selection{Prefix: true}, For: 1000})
	if !bytes.Equal(encode(saved, b.format), before) {
		t.Error("later commands have changed the results of a snapshot")
	}
}

func TestInconsistentResultsAreRefused(t *testing.T) {
	for name, damage := range map[string]func(s *jobs.Saved, j *jobs.Result){
		"no last run":               func(_ *jobs.Saved, j *jobs.Result) { j.Last = nil },
		"a count without a failure": func(_ *jobs.Saved, j *jobs.Result) { j.Failure = nil },
		"more than the ledger has":  func(_ *jobs.Saved, j *jobs.Result) { j.Failures++ },
		"fewer than the ledger has": func(_ *jobs.Saved, j *jobs.Result) { j.Failures-- },
		"a job twice":               func(s *jobs.Saved, j *jobs.Result) { s.Results = append(s.Results, j) },
	} {
		b := newBench()
		b.run(named, 1)
		b.run(named, 1)
		saved := b.Save()
		damage(&saved, saved.Results[0])
		if _, err := decode(encode(saved, b.format), b.format); err == nil {
			t.Errorf("%s: got no error", name)
		}
	}
}

func TestTruncatedResultsAreRefused(t *testing.T) {
	b := newBench()
	b.run(named, 1)
	data := encode(b.Save(), b.format)
	for n := range data {
		if _, err := decode(data[:n], b.format); err == nil {
			t.Errorf("%d of %d bytes: got no error", n, len(data))
		}
	}
}
