// Package lockfile is the file of dflock: it opens the file, names the cluster's lock after it, and takes the kernel's lock.
package lockfile
