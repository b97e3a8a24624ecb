package herd

// The tests are in package herd_test, because package herdtest imports this one.
const (
	MaxDaemons     = maxDaemons
	SparedInterval = sparedInterval
	TimePerLoose   = timePerLoose
)
