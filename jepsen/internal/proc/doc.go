// Package proc runs a program that can be stopped, killed and started again, and keeps its
// output.
package proc
