package main

// ownProgram is the path by which this program starts itself again.
const ownProgram = "/proc/self/exe"
