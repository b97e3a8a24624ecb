package stdio

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestOutputThatTakesOnlyAPartKeepsTheLinesInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, room := range []int{0, 7, 1000} {
			var got, want strings.Builder
			w := newLineWriter(func(text []byte) {
				time.Sleep(time.Second)
				got.Write(text)
			})
			w.tryWrite = func(text []byte) int {
				n, _ := got.Write(text[:min(room, len(text))])
				return n
			}
			for number := range uint64(10) {
				w.emit(number, event{Event: eventSettled})
				fmt.Fprintf(&want, "%d {\"event\":\"settled\"}\n", number)
				time.Sleep(time.Duration(number) * 300 * time.Millisecond)
			}
			w.flush(time.Hour)
			synctest.Wait()
			if got.String() != want.String() {
				t.Errorf("with room for %d bytes, the output is\n%s", room, &got)
			}
		}
	})
}
