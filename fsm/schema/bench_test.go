package schema

import (
	"reflect"
	"testing"
)

// BenchmarkCodec encodes and decodes the commands of every job.
func BenchmarkCodec(b *testing.B) {
	locks := []string{"a"}
	for _, c := range []Command{Acquire{Owner: "ann", Locks: locks}, Release{Owner: "ann", Locks: locks}, Renew{Owner: "ann", Fence: 1}, Tick{}} {
		b.Run(reflect.TypeOf(c).Name(), func(b *testing.B) {
			b.ReportAllocs()
			var buf []byte
			for b.Loop() {
				buf = AppendProposal(buf[:0], Proposal{Command: c})
				_, _, err := DecodeProposal(buf)
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
