// Package kernel finds out which features of Linux this process can use to follow and stop a job.
//
// It asks the kernel for each feature, and never compares versions: distributions add features to
// old kernels, and sandboxes remove them from new ones. Package job chooses its fallbacks by the
// answers, and lockctl doctor shows them. docs/reference/kernels.md lists the features.
package kernel
