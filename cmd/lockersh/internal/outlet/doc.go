// Package outlet writes the messages of lockersh, so that a slow reader never blocks the care for a job.
package outlet
