package explain

import (
	"cmp"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
)

// OrderEnd says why an order has ended.
func OrderEnd(o api.OrderInfo) string {
	return Name(cmp.Or(o.ReasonText, o.Reason, "no reason was given"))
}

// PartialFreeze reports whether an executor's report says that some processes still run. The log stores
// a report only as text, so these words, freezer.PartialText, are part of its format.
func PartialFreeze(report string) bool { return strings.Contains(report, " that did not stop") }
