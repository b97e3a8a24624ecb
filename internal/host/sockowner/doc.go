// Package sockowner asks the kernel which user has opened a TCP socket, or has connected to a UNIX socket.
// A server can so identify a client on its own host.
package sockowner
