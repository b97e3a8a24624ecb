// Package outlet writes the messages of lockersh to standard output and error. While a job runs, a slow or closed
// pipe must neither block nor kill lockersh, which renews the job's lock.
package outlet
