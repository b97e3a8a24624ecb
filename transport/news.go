package transport

import "time"

// News says what a server tells a waiting client. Each time, it sends up to MaxNews lines "hold", perhaps a line
// "drained", and then the line "alive".
type News uint8

const (
	NewsNone   News = iota
	NewsDoubts      // for each lock, a hold that may never end
	NewsOwn         // also the holds that the request's process has of the locks
)

// MaxNews is the largest number of holds before one line "alive".
const MaxNews = 64

var newsWords = [...]string{"0", "1", "own"}

func parseNews(word string) (News, *Fault) {
	for i, known := range newsWords {
		if word == known {
			return News(i), nil
		}
	}
	return NewsNone, Faultf(WordBadRequest, "news must be 0, 1 or own, not %s", quote(word))
}

// AppendAlive tells a waiter that its server reaches the leader, and will say so again within this time.
func AppendAlive(dst []byte, within time.Duration) []byte { return appendSeconds(dst, "alive", within) }

// AppendDrained tells a waiter that its host is drained. The JSON describes the drain, and has no newline.
func AppendDrained(dst, json []byte) []byte { return appendLine(dst, "drained", string(json)) }

// AppendSoon tells a waiter that it may be next, because it is now the oldest waiter for its lock at this node.
func AppendSoon(dst []byte) []byte { return append(dst, "soon\n"...) }

func parseAlive(rest []byte) (Reply, error) {
	within, fault := seconds("alive", rest)
	if fault != nil {
		return Reply{}, ErrReply
	}
	return Reply{Kind: ReplyAlive, Within: within}, nil
}

// AppendAwaitsResult tells a waiter with Once whether it waits for the result of its job's run, or for the lock.
func AppendAwaitsResult(dst []byte, awaits bool) []byte {
	return appendBool(dst, "awaits_result", awaits)
}
