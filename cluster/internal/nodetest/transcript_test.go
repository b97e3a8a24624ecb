package nodetest

import "testing"

// owners is a wireTable without queues. It has the owner of each lock.
type owners map[string]string

func (o owners) Holder(lock string) string { return o[lock] }
func (o owners) QueueLen(string) int       { return 0 }

func TestOnlyALoneHyphenMeansNobody(t *testing.T) {
	Wire{Table: owners{"a": "build-7", "b": "-x"}}.Play(t, "holder a build-7\nholder b -x\nholder c -")
}
