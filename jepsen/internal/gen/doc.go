// Package gen plans a run: which fault comes when, and what each client does next. The same
// seed gives the same plan. The result of a run may still differ, because real processes
// interleave differently each time.
package gen
