package batch

// lockersh has the hold, but only [Program] knows whether checkpoints work. So Program inherits a datagram
// socket, to which it sends a warning for the hold whenever that changes. Each warning ends with a newline,
// and an empty one says that checkpoints work again.
const (
	// WarningsVariable has the name of that socket in proc_pid_fd(5), because its number is not known in advance.
	WarningsVariable = "LOCKERSH_WARNINGS"
	// MaxWarning is the largest size of a datagram, in bytes.
	MaxWarning = 1024
)
