package job

import "bytes"

// The memo is a file in memory that the wrapper and its shepherd share. A report over their socket would come too
// late: a wrapper that continues may renew its hold before it reads the socket.
//
// While lockersh is stopped, the shepherd is its stand-in, and renews the hold. If the stand-in sees a write to a
// network file system, it leaves the path in the memo. Each renewal reads the memo first, so lockersh keeps that pin
// when it continues.

// maxMemo is the largest length of a memo, in bytes.
const maxMemo = 4096

// SetMemo lets Takeover.StandIn leave a text for the wrapper, and for later calls of the Takeover. Only the first text counts, up to
// 4096 bytes or a zero byte. SetMemo does nothing without Options.Pause, or if the host forbids memfd_create(2).
func (j *Job) SetMemo(text string) {
	if j.Memo() == "" {
		_, _ = j.memo.Load().WriteString(text[:min(len(text), maxMemo)] + "\x00") // a nil file only returns an error
	}
}

// Memo returns the text of [Job.SetMemo], or "". Any goroutine may call it until [Job.Close], and it never waits for the other process.
func (j *Job) Memo() string {
	buf := make([]byte, maxMemo+1)
	n, _ := j.memo.Load().ReadAt(buf, 0) // the end of the file is an error too
	text, _, isComplete := bytes.Cut(buf[:n], []byte{0})
	if !isComplete {
		return ""
	}
	return string(text)
}

// shareMemo sends the shepherd an empty memo.
func (j *Job) shareMemo() {
	file, err := newMemoFile()
	if err == nil {
		j.memo.Store(file)
		j.link.send(request{Memo: true}, file)
	}
}

func (j *Job) closeMemo() { _ = j.memo.Swap(nil).Close() }
