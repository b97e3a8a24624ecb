package locker

// A Failure is the cause of a context that ends a call of Lock. The withdrawal of the request then carries the
// failure, so the cluster knows of it even if the process dies at once.
type Failure struct {
	Err error

	// Status is the exit status of the call. 0 says that the result is not known yet. The call then counts as a
	// lost waiter until [Locker.ComeBack].
	Status uint8
	Reason string // one line
}

func (f *Failure) Error() string { return f.Err.Error() }
func (f *Failure) Unwrap() error { return f.Err }
