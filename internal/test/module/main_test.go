// Package module_test checks rules for the whole module: its imports, comments, messages and pages.
package module_test

import (
	"flag"
	"log"
	"os"
	"testing"
)

// The tests name each file by its path from the top folder.
func TestMain(m *testing.M) {
	err := os.Chdir("../../..")
	if err != nil {
		log.Fatal(err)
	}
	// go test does not see this change of folder, and would reuse a result after the files have changed.
	flag.Parse()
	_ = flag.Set("test.testlogfile", "") // without this log, it caches nothing
	m.Run()
}
