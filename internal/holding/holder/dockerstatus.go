package holder

import "fmt"

// This file has the status of a job's containers, as the relay reports it. The relay is the proxy for the Docker API that
// --docker puts between the job and the engine.

// A RelayReport is the answer of the relay of --docker to an order.
type RelayReport struct {
	Containers
	Pin      string // names a container that cannot be paused
	Unpaused string // names a container whose pause the engine has not confirmed
}

// SilentRelay returns what the holder assumes if the relay does not answer. Its containers count as
// running, and nothing would pause them. So they keep the lock, and pin the hold.
func SilentRelay(cause error) RelayReport {
	const all = "the job's containers"
	report := RelayReport{Pin: all, Unpaused: all}
	report.Running = []string{all}
	report.Trouble = fmt.Sprint("the relay job-docker does not answer: ", cause)
	return report
}
