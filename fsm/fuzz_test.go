package fsm

import (
	"bytes"
	"errors"
	"math/rand"
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

func encode(t testing.TB, m *Machine) []byte {
	t.Helper()
	var b bytes.Buffer
	err := m.Snapshot().Encode(func(chunk []byte) error {
		b.Write(chunk)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func randomBytes(seed int64, n int) []byte {
	b := make([]byte, n)
	rand.New(rand.NewSource(seed)).Read(b)
	return b
}

// busyTable returns a table after many random commands, and the entries that made it.
func busyTable(seed int64) (*Machine, []schema.Entry) {
	m, s := New(), &script{b: randomBytes(seed, 1500)}
	s.table = m
	entries := []schema.Entry{{Proposals: []schema.Proposal{
		{Command: schema.NodeJoin{Name: "n1", Nonce: [16]byte{1}}},
		{Command: schema.NodeJoin{Name: "n2", Nonce: [16]byte{2}}},
	}}}
	m.Apply(entries[0])
	for !s.done() {
		e := s.entry()
		m.Apply(e)
		entries = append(entries, e)
	}
	return m, entries
}

// FuzzApply applies the same entries to two replicas. After every entry, one replica is
// replaced by a copy restored from its snapshot. Results, events and tables must be equal.
func FuzzApply(f *testing.F) {
	for seed := range int64(4) {
		f.Add(randomBytes(seed, 400))
		f.Add(randomBytes(seed, 1201))
		f.Add(randomBytes(seed, 1999))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) > 2000 {
			return
		}
		s, m, other := &script{b: b, extras: len(b)%2 == 1}, New(), New()
		if s.extras {
			m.format, other.format = schema.FormatRuns, schema.FormatRuns
		}
		s.pools = len(b)%4 == 3
		s.table = m
		for !s.done() {
			e := s.entry()
			got, want := m.Apply(e), other.Apply(recode(t, e))
			if !reflect.DeepEqual(got, want) {
				t.Fatalf("%+v\n got %+v\nwant %+v", e, got, want)
			}
			mustCheck(t, m)
			before := encode(t, other)
			restored, err := restoreFlawless(before)
			if err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(before, encode(t, restored)) || m.Digest() != restored.Digest() {
				t.Fatal("the restored table differs")
			}
			other = restored
			for _, r := range got.Results {
				if back, rest, err := schema.DecodeResult(schema.AppendResult(nil, r)); err != nil || len(rest) > 0 || !reflect.DeepEqual(back, r) {
					t.Fatalf("encoded %+v, decoded %+v, %v", r, back, err)
				}
			}
			for _, v := range encodedPart(got.Events) {
				if back, rest, err := schema.DecodeEvent(schema.AppendEvent(nil, v)); err != nil || len(rest) > 0 || !reflect.DeepEqual(back, v) {
					t.Fatalf("encoded %+v, decoded %+v, %v", v, back, err)
				}
			}
		}
	})
}

// wantDecodeError checks that err is one of the two errors that decoders return.
func wantDecodeError(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, wire.ErrCorrupt) && !errors.Is(err, wire.ErrNewer) {
		t.Fatalf("got error %v, want %v or %v", err, wire.ErrCorrupt, wire.ErrNewer)
	}
}

// The decoders accept only what the encoders write: if a decoded value is encoded again, the
// bytes are the same. Every accepted entry can be applied.

func FuzzDecodeEntry(f *testing.F) {
	_, entries := busyTable(1)
	for _, e := range entries[:20] {
		f.Add(schema.AppendEntry(nil, e))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := schema.DecodeEntry(b)
		if err != nil {
			wantDecodeError(t, err)
			return
		}
		if again := schema.AppendEntry(nil, e); !bytes.Equal(again, b) {
			t.Fatalf("decoded %x, encoded again as %x", b, again)
		}
		m, _ := busyTable(2)
		m.Apply(e)
		mustCheck(t, m)
	})
}

func FuzzDecodeProposal(f *testing.F) {
	_, entries := busyTable(1)
	for _, e := range entries[:20] {
		f.Add(schema.AppendProposal(nil, e.Proposals[0]))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		p, rest, err := schema.DecodeProposal(b)
		if err != nil {
			wantDecodeError(t, err)
			return
		}
		if again := append(schema.AppendProposal(nil, p), rest...); !bytes.Equal(again, b) {
			t.Fatalf("decoded %x, encoded again as %x", b, again)
		}
	})
}

func FuzzDecodeResult(f *testing.F) {
	f.Add(schema.AppendResult(nil, fullResult()))
	f.Add(schema.AppendResult(nil, schema.Result{}))
	f.Add(schema.AppendResult(nil, schema.Result{Order: 300}))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, rest, err := schema.DecodeResult(b)
		if err != nil {
			wantDecodeError(t, err)
			return
		}
		if again := append(schema.AppendResult(nil, r), rest...); !bytes.Equal(again, b) {
			t.Fatalf("decoded %x, encoded again as %x", b, again)
		}
	})
}

func FuzzDecodeEvent(f *testing.F) {
	f.Add(schema.AppendEvent(nil, fullEvent()))
	f.Add(schema.AppendEvent(nil, schema.Event{Kind: schema.EventQueued}))
	f.Add(schema.AppendEvent(nil, fullOrderEvent(f)))
	f.Add(schema.AppendEvent(nil, fullSuspended()))
	f.Fuzz(func(t *testing.T, b []byte) {
		e, rest, err := schema.DecodeEvent(b)
		if err != nil {
			wantDecodeError(t, err)
			return
		}
		if again := append(schema.AppendEvent(nil, e), rest...); !bytes.Equal(again, b) {
			t.Fatalf("decoded %x, encoded again as %x", b, again)
		}
	})
}

// FuzzRestore appends the correct checksum to its input. Without that, the fuzzer would never
// get past the checksum.
func FuzzRestore(f *testing.F) {
	for seed := range int64(3) {
		m, _ := busyTable(seed)
		b := encode(f, m)
		f.Add(b[:len(b)-4])
	}
	for _, m := range [...]*Machine{tableWithOrders(f), tableWithSuspensions(f), tableOfFormat2(f), tableWithRevokedTokens(f), recoveredTableWithPauses(f), tableWithRuns(f), tableWithNotices(f), tableWithFailover(f), tableWithPools(f)} {
		b := encode(f, m)
		f.Add(b[:len(b)-4])
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		b := seal(body)
		m, err := restoreFlawless(b)
		if err != nil {
			wantDecodeError(t, err)
			return
		}
		mustCheck(t, m) // this also checks the indexes of claims, which Restore does not check
		if !bytes.Equal(encode(t, m), b) {
			t.Fatal("the restored table has a different encoding")
		}
		s := &script{b: randomBytes(1, 60)}
		for !s.done() {
			m.Apply(s.entry())
			mustCheck(t, m)
		}
	})
}
