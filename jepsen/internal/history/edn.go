package history

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// WriteEDN writes a history in EDN, for Jepsen's checker Knossos, one operation per line:
//
//	{:index 4, :time 1200, :process 3, :type :ok, :f :acquire, :value ["l1" 42], :owner "u3"}
//	{:index 7, :time 1500, :process 4, :type :ok, :f :read, :value ["l1" "u3"]}
//
// The :value of an operation on locks, or of a write, is a pair, as in Jepsen's namespace
// jepsen.independent. Other lines have a string or nil. The pair's first element is the lock, or a
// vector of several locks. For a write, it is the number that the write adds to the workload's set.
// The second element is:
//   - the fence, for an acquire, a release, a break or a write;
//   - the name under which the client broke the lock, for a break without a fence;
//   - the owner, for a read;
//   - nil in the call of a read, because the value is not known yet;
//   - nil if the operation has no value, for example a read of a free lock.
//
// Knossos expects an operation with an unknown outcome to be the last one of its process. So
// clients take a new process number after such an operation.
//
// Knossos expects each line of a numbered process to be a call or a return. A client's notes, such
// as "queued", are neither. They therefore have the process :note, and the client's number is in
// :of. Lines of the nemesis have the process :nemesis.
func WriteEDN(w io.Writer, ops []Op) error {
	b := bufio.NewWriter(w)
	for _, op := range ops {
		process, more := strconv.Itoa(op.Process), ""
		switch {
		case op.Process == Nemesis:
			process = ":nemesis"
		case op.isNote():
			process, more = ":note", ", :of "+process
		}
		if op.Owner != "" && op.F != Read {
			more += ", :owner " + ednString(op.Owner)
		}
		if op.Error != "" {
			more += ", :error " + ednString(op.Error)
		}
		fmt.Fprintf(b, "{:index %d, :time %d, :process %s, :type :%s, :f :%s, :value %s%s}\n",
			op.Index, op.Time.Nanoseconds(), process, op.Type, op.F, ednValue(op), more)
	}
	return b.Flush()
}

// isNote says whether a line is neither the call nor the return of an operation.
func (op Op) isNote() bool {
	switch op.F {
	case Lost, Queued, Death, Stopped, Continued, Frozen, Thaw, Probe:
		return true
	}
	return false
}

func ednValue(op Op) string {
	second := "nil"
	switch {
	case op.F == Read && op.Type == OK && op.Owner != "":
		second = ednString(op.Owner)
	case op.Fence > 0 && op.F != Read:
		second = strconv.FormatUint(op.Fence, 10)
	case op.F == Break && op.Value != "":
		second = ednString(op.Value)
	}
	switch {
	case len(op.Locks) == 1:
		return "[" + ednString(op.Locks[0]) + " " + second + "]"
	case len(op.Locks) > 1:
		var names []string
		for _, l := range op.Locks {
			names = append(names, ednString(l))
		}
		return "[[" + strings.Join(names, " ") + "] " + second + "]"
	case op.F == Write && op.Value != "":
		return "[" + op.Value + " " + second + "]" // a number
	case op.Value != "":
		return ednString(op.Value)
	}
	return "nil"
}

// ednString quotes a string for EDN, which uses Java's escapes. Histories need only five of them.
func ednString(s string) string {
	r := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "\t", `\t`, "\r", `\r`)
	return `"` + r.Replace(s) + `"`
}
