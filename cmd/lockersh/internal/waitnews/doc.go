// Package waitnews tells the user why a request waits. It also frees the lock of a killed holder on this host.
package waitnews
