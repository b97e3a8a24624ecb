package batch

import (
	"fmt"
	"strconv"
	"strings"
)

// OtherRunVariable brings an [OtherRun] to [Program], whose arguments are fixed before the grant.
const OtherRunVariable = "LOCKERSH_OTHER_RUN"

// OtherRun says that no other job has had the lock after the hold with this Fence.
type OtherRun struct {
	Fence uint64
	Owner string // of that hold; "" if the cluster only remembers no earlier one
}

// Setting returns the change to the environment.
func (o OtherRun) Setting() string {
	return fmt.Sprintf("%s=%d %q", OtherRunVariable, o.Fence, o.Owner)
}

// ParseOtherRun reads the value of [OtherRunVariable].
func ParseOtherRun(value string) (o OtherRun, err error) {
	fence, owner, _ := strings.Cut(value, " ")
	o.Fence, err = strconv.ParseUint(fence, 10, 64)
	if err == nil {
		o.Owner, err = strconv.Unquote(owner)
	}
	return o, err
}
