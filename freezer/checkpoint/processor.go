package checkpoint

import (
	"os"
	"runtime"
	"slices"
	"strings"
)

// checkProcessor makes CRIU describe the processor in processorImage, and compare it at a restore. The new one
// must have the old one's instructions, and exactly its size of saved registers, which the C library reads only
// once (cpu_validate_features in CRIU's arch/x86/cpu.c).
const (
	checkProcessor = "--cpu-cap=fpu,ins"
	processorImage = "cpuinfo.img"
)

// describesProcessor is false for older files, and on arm64 and riscv64, where CRIU has no such check.
func (m *Manifest) describesProcessor() bool {
	return slices.ContainsFunc(m.Parts, func(p Part) bool { return p.Name == processorImage })
}

// uncheckedOnAMD64 begin the flags of the instructions that x86_ins_capability_mask of CRIU 4.2 lacks.
var uncheckedOnAMD64 = []string{
	"amx", "avx_", "avx10", "avx512ifma", "avx512_bf16", "avx512_fp16", "avx512_vp2intersect", "clwb", "fma", "lahf_lm", "movdir", "sha512",
}

// uncheckedFeatures returns the features of this processor that a program may use, and that CRIU does not compare.
func uncheckedFeatures() []string {
	return slices.DeleteFunc(cpuFeatures(), func(flag string) bool {
		return runtime.GOARCH == "amd64" && !slices.ContainsFunc(uncheckedOnAMD64, func(prefix string) bool { return strings.HasPrefix(flag, prefix) })
	})
}

func cpuFeatures() []string {
	text, _ := os.ReadFile("/proc/cpuinfo") // without it, this host has no known features
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(line, ":")
		if key = strings.TrimSpace(key); key == "flags" || key == "Features" {
			return slices.Sorted(strings.FieldsSeq(value))
		}
	}
	return nil
}
