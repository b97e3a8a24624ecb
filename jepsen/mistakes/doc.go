// Package mistakes proves that the tests of the rule of evidence can fail. It has a list of small mistakes in the
// code that moves a lock, each with the test that must notice it. The package consists of tests.
//
// Its names may change with each release.
//
// Unlike the mutants of package overlay, the mistakes need neither root nor real processes. One build has them all,
// and an environment variable chooses one of them.
package mistakes
