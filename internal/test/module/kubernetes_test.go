package module_test

import (
	"errors"
	"io"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// These tests need no Kubernetes. They notice when the manifests and the programs drift apart; make kubetest runs them.

const lockerdImage = "localhost/lockerd:1"

type podSpec struct {
	HostPID        bool        `yaml:"hostPID"`
	HostNetwork    bool        `yaml:"hostNetwork"`
	Security       security    `yaml:"securityContext"`
	InitContainers []container `yaml:"initContainers"`
	Containers     []container
	Volumes        []map[string]any
}

type container struct {
	Image         string
	Command, Args []string
	Security      security                `yaml:"securityContext"`
	Mounts        []struct{ Name string } `yaml:"volumeMounts"`
}

type security struct {
	NonRoot      bool                  `yaml:"runAsNonRoot"`
	Escalation   *bool                 `yaml:"allowPrivilegeEscalation"`
	Seccomp      struct{ Type string } `yaml:"seccompProfile"`
	Privileged   bool
	Capabilities struct{ Add, Drop []string }
}

// object is an object of Kubernetes, a template in it, or a kustomization.
type object struct {
	Resources []string
	Spec      struct {
		podSpec     `yaml:",inline"`
		Template    *object
		JobTemplate *object `yaml:"jobTemplate"`
	}
}

func (o object) pod() podSpec {
	switch {
	case o.Spec.JobTemplate != nil:
		return o.Spec.JobTemplate.pod()
	case o.Spec.Template != nil:
		return o.Spec.Template.pod()
	}
	return o.Spec.podSpec
}

func readObjects(t *testing.T, file string) (objects []object) {
	for d := yaml.NewDecoder(strings.NewReader(readText(t, file))); ; {
		var o object
		err := d.Decode(&o)
		if errors.Is(err, io.EOF) {
			return objects
		}
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		objects = append(objects, o)
	}
}

// shippedPods returns the pods that kubectl apply -k makes, by the name of their file.
func shippedPods(t *testing.T) map[string]podSpec {
	pods := map[string]podSpec{}
	err := filepath.WalkDir("deploy/kubernetes", func(dir string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return err
		}
		listed := readObjects(t, filepath.Join(dir, "kustomization.yaml"))[0].Resources
		files, err := filepath.Glob(filepath.Join(dir, "[^.]*.yaml"))
		if len(files) != len(listed)+1 {
			t.Errorf("%s has the files %q, but its kustomization lists %q", dir, files, listed)
		}
		for _, name := range listed {
			for _, o := range readObjects(t, filepath.Join(dir, name)) {
				if len(o.pod().Containers) > 0 {
					pods[name] = o.pod()
				}
			}
		}
		return err
	})
	if err != nil || len(pods) < 4 {
		t.Fatalf("found %d pods, error %v; want servers, agents and two examples", len(pods), err)
	}
	return pods
}

func TestOnlyAgentsNeedPrivilegesInKubernetes(t *testing.T) {
	for file, pod := range shippedPods(t) {
		if file == "agents.yaml" {
			if !pod.HostPID || !slices.Contains(pod.Containers[0].Security.Capabilities.Add, "SYS_PTRACE") {
				t.Error("agents need hostPID and SYS_PTRACE to watch other pods")
			}
			continue
		}
		restricted := pod.Security.NonRoot && pod.Security.Seccomp.Type == "RuntimeDefault" && !pod.HostPID && !pod.HostNetwork
		for _, v := range pod.Volumes {
			restricted = restricted && (v["secret"] != nil || v["emptyDir"] != nil)
		}
		for _, c := range slices.Concat(pod.InitContainers, pod.Containers) {
			s := c.Security
			restricted = restricted && s.Escalation != nil && !*s.Escalation && !s.Privileged &&
				len(s.Capabilities.Add) == 0 && slices.Contains(s.Capabilities.Drop, "ALL")
		}
		if !restricted {
			t.Errorf("%s does not pass Pod Security \"restricted\": %+v", file, pod)
		}
	}
}

func TestManifestsUseProgramsAndOptionsThatExist(t *testing.T) {
	_, built, _ := strings.Cut(readText(t, "deploy/Containerfile"), "PROGRAMS='")
	built, _, _ = strings.Cut(built, "'")
	folders := map[string]string{}
	for folder := range strings.FieldsSeq(built) {
		folders[path.Base(folder)] = folder
	}
	if folders["pidwatch"] == "" {
		t.Error("the image lacks pidwatch, which lockerd-copy needs")
	}
	all := packages(t)
	for file, pod := range shippedPods(t) {
		for _, c := range slices.Concat(pod.InitContainers, pod.Containers) {
			words := slices.Concat(c.Command, c.Args)
			if len(c.Command) == 0 {
				words = slices.Insert(words, 0, "lockerd")
			}
			folder := folders[path.Base(words[0])]
			if folder == "" || !strings.HasPrefix(words[0], "/lockerd/") && c.Image != lockerdImage {
				t.Errorf("%s runs %s in %s, which lacks that program", file, words[0], c.Image)
				continue
			}
			options := optionsOf(t, all, path.Clean(folder))
			for _, word := range words[1:] {
				name, isOption := strings.CutPrefix(word, "--")
				name, _, _ = strings.Cut(name, "=")
				if isOption && name != "" && !slices.Contains(options, name) {
					t.Errorf("%s: %s has no option --%s", file, words[0], name)
				}
			}
			for _, m := range c.Mounts {
				claimed := file == "servers.yaml" && m.Name == "data"
				if !claimed && !slices.ContainsFunc(pod.Volumes, func(v map[string]any) bool { return v["name"] == m.Name }) {
					t.Errorf("%s mounts %s, which is no volume", file, m.Name)
				}
			}
		}
	}
}
