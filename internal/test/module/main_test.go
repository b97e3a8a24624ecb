// Package module_test checks rules for the whole module: its imports, comments, messages and pages.
package module_test

import (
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
	m.Run()
}
