package main

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

// podNameWait limits the wait for a new pod's name. It outlasts a name server's cache of "no such name".
const podNameWait = 2 * time.Minute

// inPod reports whether a kubelet has started this program. It sets the variable in every container.
func inPod(getenv func(string) string) bool { return getenv("KUBERNETES_SERVICE_HOST") != "" }

// warnOfContainer warns of an agent that cannot see its host's processes. here is the result of pidprobe.Here.
func (o *options) warnOfContainer(here string, log hclog.Logger) {
	if o.agent && ident.ParseBoot(here).InContainer() {
		log.Warn("this agent runs in a container, and watches only the processes of that container: " +
			"to watch the whole host, give it hostPID: true in Kubernetes, or --pid host in Docker")
	}
}

// dropSocketInVolume turns --socket off if all users can write to its directory. In a pod, that is no
// mistake to stop for: lockctl init names /run/lockerd, and every emptyDir has the mode 777.
func (o *options) dropSocketInVolume(log hclog.Logger) {
	if !o.hasSocket() {
		return
	}
	dir := filepath.Dir(o.access.Socket)
	info, err := os.Stat(dir)
	if err == nil && othersCanWrite(info) {
		log.Warn("this node serves no --socket, because other users can write to its directory: "+
			"name a socket in a new directory below that one, or give --socket off", "directory", dir)
		o.access.Socket = off
	}
}

// awaitPodName waits until --advertise resolves, or podNameWait has passed. Kubernetes publishes the name of
// a pod only after its containers have started. The result is false if a signal tells the node to stop.
func (o *options) awaitPodName(ctx context.Context, signals <-chan os.Signal, log hclog.Logger) bool {
	if o.advertise == "" {
		return true
	}
	name, _, err := net.SplitHostPort(o.advertise)
	if err != nil {
		name = o.advertise
	}
	ctx, cancel := context.WithTimeout(ctx, podNameWait)
	defer cancel()
	for first := true; ctx.Err() == nil; first = false {
		_, err := lookupNetIP(ctx, "ip", name)
		if err == nil {
			break
		}
		if first {
			log.Info("waiting for Kubernetes to publish the name of this pod", "error", err)
		}
		select {
		case <-time.After(time.Second):
		case s := <-signals:
			if s != syscall.SIGHUP {
				return false
			}
		}
	}
	return true
}
