// Package product defines the version number that all programs of lockerd share.
package product

// Version is set by the linker; see the Makefile.
var Version = "1.0.0"
