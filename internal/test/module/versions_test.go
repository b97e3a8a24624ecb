package module_test

import (
	"regexp"
	"strings"
	"testing"
)

// A client that is installed from a checkout must have the version of that checkout.
func TestClientsHaveTheVersionOfTheRelease(t *testing.T) {
	release := regexp.MustCompile(`const release = "(.+)"`).FindStringSubmatch(readText(t, "internal/product/version.go"))
	if release == nil {
		t.Fatal("internal/product/version.go names no release")
	}
	for file, line := range map[string]string{
		"client/java/pom.xml":                   "  <version>%</version>",
		"client/node/package.json":              `  "version": "%",`,
		"client/python/src/lockerd/__init__.py": `__version__ = "%"`,
	} {
		if want := strings.Replace(line, "%", release[1], 1); !strings.Contains(readText(t, file), "\n"+want+"\n") {
			t.Errorf("%s lacks the line %s", file, want)
		}
	}
}
