// Package stdio is the mode --stdio, which holds the lock for the program that has started lockersh. The clients for
// Java and Node let one process serve many such calls (helper.go).
package stdio
