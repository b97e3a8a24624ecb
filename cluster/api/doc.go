// Package api has the JSON types of lockerd's HTTP API, for the server and its clients.
//
// Names of locks and owners are UTF-8 here, though the line protocol allows any bytes; see
// transport.ToUTF8. Fields that end in MS are milliseconds. Most are durations. Those that are
// points in time use replicated time: the clock in the cluster's log, which counts from the start
// of the cluster. The fields named Began (began_unix_ms in JSON) are in Unix time instead.
package api

// Failure is the body of an error response under /v1/, and the last line of a stream that the
// server breaks off. Only an unknown path and a wrong method are answered in plain text.
type Failure struct {
	Error string `json:"error"`
}
