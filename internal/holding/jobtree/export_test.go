package jobtree

// The tests are in package jobtree_test, because package jobtreetest imports this one.
const (
	MaxDaemons     = maxDaemons
	SparedInterval = sparedInterval
	TimePerLoose   = timePerLoose
)
