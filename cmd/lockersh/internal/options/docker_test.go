package options

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

func TestDockerIsOnIfTheCommandIsItsClient(t *testing.T) {
	for line, want := range map[string]string{
		"--|docker|run|image":                     "on",
		"/usr/bin/docker-compose|up":              "on",
		"--ignore-defaults|--|docker|run|image":   "on",
		"--|timeout|1h|docker|run|image":          "on",
		"cd app && TAG=1 docker compose up >log":  "on",
		"--|docker|run|-e|DOCKER_TAG=1|image":     "on",
		"--no-docker|--|docker|run|image":         "off",
		"--|./deploy|docker":                      "off",
		"--|sudo|docker|run|image":                "off",
		"DOCKER_CONTEXT=staging docker run image": "off",
		"docker context use staging; docker ps":   "off",
		"--exec|--|docker|pull|image":             "off",
		"--exec|--no-docker|--|docker|run|image":  "off",
		"--exec|--|docker|run|image":              "refused",
	} {
		s, err := site{goos: "linux"}.read(strings.Split("--lock|x|"+line, "|"))
		got := "refused"
		if err == nil {
			got = map[bool]string{true: "on", false: "off"}[s.Docker.On]
		}
		if got != want {
			t.Errorf("%s: got %s, want %s (%v)", line, got, want, err)
		}
	}
}

func TestADefaultOverrulesTheImpliedDocker(t *testing.T) {
	for value, want := range map[string]DockerMode{"all": {On: true, All: true}, "false": {}} {
		at := site{goos: "linux", Config: clientconfig.Config{Lockersh: []clientconfig.Default{{Name: "docker", Value: value}}}}
		s, err := at.read(strings.Fields("--lock x -- docker run image"))
		if err != nil || s.Docker != want || !s.DockerIsDefault {
			t.Errorf("docker = %s: got %+v, %v", value, s, err)
		}
	}
}
