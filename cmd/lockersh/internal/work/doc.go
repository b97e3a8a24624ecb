// Package work gives the driver in package keep a real host: the processes of package job, the relay of
// --docker, the anchor, and the runner of --checkpoint. It makes no decision about a hold.
package work
