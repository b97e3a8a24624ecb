package pidprobe

import "context"

// Await waits until a process of this host has ended, and then returns nil. It uses a pidfd,
// and polls only if it cannot get one. If Await fails, it returns [ErrPID], the context's error,
// or the reason why it cannot wait. To wait for many processes, use a [Watcher].
func Await(ctx context.Context, p Process) error {
	dead := make(chan struct{})
	w, err := NewWatcher(func(Process) { close(dead) }, nil)
	if err != nil {
		return err
	}
	defer w.Close()
	if err := w.Watch(p); err != nil {
		return err
	}
	select {
	case <-dead:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
