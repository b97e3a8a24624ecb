package checkpoint

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	criucore "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/mm"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/pstree"
	remap "github.com/checkpoint-restore/go-criu/v8/crit/images/remap-file-path"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/stats"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/tty"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/vma"
	"golang.org/x/sys/unix"
)

// States of a task in CRIU's images (include/pstree.h of CRIU).
const (
	taskDead    = 2
	taskStopped = 3
)

// describe makes a manifest from the images in dir. It leaves Parts empty, for sumParts. The
// argument before lists the job's processes as they were before the checkpoint; describe takes
// their start times from it, because the images lack them.
func describe(dir string, before []process) (*Manifest, error) {
	m := &Manifest{Format: firstFormat, ID: rand.Text(), Created: time.Now().Truncate(time.Millisecond)}
	m.describeHost()
	var err error
	m.Clocks, err = readClocks(dir)
	err = cmp.Or(err, m.describeProcesses(dir, before), m.describeTerminals(dir), m.describeFiles(dir), m.describeMemory(dir))
	if err != nil {
		return nil, err
	}
	if len(m.Processes) == 0 {
		return nil, fmt.Errorf("%s: %w: it has no processes", filepath.Join(dir, "pstree.img"), errImage)
	}
	m.Root = m.Processes[0].PID
	return m, nil
}

func (m *Manifest) describeProcesses(dir string, before []process) error {
	all, err := readImage[*pstree.PstreeEntry](filepath.Join(dir, "pstree.img"))
	if err != nil {
		return err
	}
	for _, e := range all {
		p := Process{PID: int(e.GetPid()), Parent: int(e.GetPpid()), Group: int(e.GetPgid()), Session: int(e.GetSid())}
		for _, t := range e.GetThreads() {
			if t != e.GetPid() {
				p.Threads = append(p.Threads, int(t))
			}
		}
		i := slices.IndexFunc(before, func(b process) bool { return b.pid == p.PID })
		if i >= 0 {
			p.Start = before[i].start
		} else if now, err := readProcess(p.PID); err == nil { // the process is newer than the list
			p.Start = now.start
		}
		cores, err := readImage[*criucore.CoreEntry](filepath.Join(dir, fmt.Sprintf("core-%d.img", p.PID)))
		if err != nil {
			return err
		}
		for _, c := range cores {
			p.Command = c.GetTc().GetComm()
			p.Stopped = c.GetTc().GetTaskState() == taskStopped
			p.Ended = c.GetTc().GetTaskState() == taskDead
		}
		m.Processes = append(m.Processes, p)
	}
	m.dropThreadsOfZombies()
	return nil
}

// dropThreadsOfZombies removes ids that mean nothing: CRIU lists one thread for a zombie, and leaves its id
// unset. Files of older releases have these ids in their manifest.
func (m *Manifest) dropThreadsOfZombies() {
	for i := range m.Processes {
		if m.Processes[i].Ended {
			m.Processes[i].Threads = nil
		}
	}
}

// The bits of a mapping's status that say that it has no path: VMA_ANON_SHARED, VMA_AREA_SYSVIPC,
// VMA_AREA_SOCKET, VMA_AREA_AIORING and VMA_AREA_MEMFD in include/image.h of CRIU.
const namelessMapping = 1<<8 | 1<<10 | 1<<11 | 1<<13 | 1<<14

// mappedFileBits are VMA_FILE_PRIVATE and VMA_FILE_SHARED. Such a mapping's Shmid is the id of its file.
const mappedFileBits = 1<<6 | 1<<7

// describeMemory sets m.Nameless, and marks the mapped files in m.Files.
func (m *Manifest) describeMemory(dir string) error {
	remaps, errRemaps := readImage[*remap.RemapFilePathEntry](filepath.Join(dir, "remap-fpath.img"))
	files, errFiles := namedFiles(dir)
	err := cmp.Or(errRemaps, errFiles)
	if err != nil {
		return err
	}
	mapped := map[string]bool{}
	deleted := map[uint64]bool{}
	for _, e := range remaps {
		deleted[uint64(e.GetOrigId())] = true
	}
	nameless := func(v *vma.VmaEntry) bool {
		return v.GetStatus()&namelessMapping != 0 || v.GetStatus()&mappedFileBits != 0 && deleted[v.GetShmid()]
	}
	for _, p := range m.Processes {
		memory, err := readImage[*mm.MmEntry](filepath.Join(dir, fmt.Sprintf("mm-%d.img", p.PID)))
		if err != nil {
			return err
		}
		for _, e := range memory {
			m.Nameless = m.Nameless || slices.ContainsFunc(e.GetVmas(), nameless)
			for _, v := range e.GetVmas() {
				if v.GetStatus()&mappedFileBits != 0 {
					mapped[files[uint32(v.GetShmid())].GetName()] = true
				}
			}
		}
	}
	for i, f := range m.Files {
		m.Files[i].Mapped = mapped[f.Path]
	}
	return nil
}

// describeTerminals lists the terminals whose master side is not in the images.
func (m *Manifest) describeTerminals(dir string) error {
	files, err := readFiles(dir)
	if err != nil {
		return err
	}
	paths := map[uint32]string{} // by the id of the entry in files.img
	for _, e := range files {
		paths[e.GetId()] = e.GetReg().GetName()
	}
	masters, slaves := map[uint32]bool{}, map[uint32]bool{} // by the id of the terminal
	for _, e := range files {
		switch t := e.GetTty(); {
		case t == nil:
		case strings.HasSuffix(paths[t.GetRegfId()], "ptmx"):
			masters[t.GetTtyInfoId()] = true
		default:
			slaves[t.GetTtyInfoId()] = true
		}
	}
	infos, err := readImage[*tty.TtyInfoEntry](filepath.Join(dir, "tty-info.img"))
	if err != nil {
		return err
	}
	inside := map[uint32]bool{} // N of each /dev/pts/N whose master is in the images
	for _, e := range infos {
		if masters[e.GetId()] {
			inside[e.GetPty().GetIndex()] = true
		}
	}
	for _, e := range infos {
		if e.GetType() == tty.TtyType_PTY && slaves[e.GetId()] && !inside[e.GetPty().GetIndex()] {
			t := Terminal{Session: int(e.GetSid()), Group: int(e.GetPgrp()), Index: int(e.GetPty().GetIndex())}
			if !slices.Contains(m.Terminals, t) {
				m.Terminals = append(m.Terminals, t)
			}
		}
	}
	slices.SortFunc(m.Terminals, func(a, b Terminal) int { return a.Index - b.Index })
	return nil
}

func (m *Manifest) describeFiles(dir string) error {
	files, err := readFiles(dir)
	found := map[string]*File{}
	for _, e := range files {
		r := e.GetReg()
		if r == nil || r.GetExt() || !filepath.IsAbs(r.GetName()) {
			continue
		}
		f := found[r.GetName()]
		if f == nil {
			f = &File{Path: r.GetName(), Size: r.GetSize()}
			found[f.Path] = f
			var st unix.Stat_t
			if unix.Stat(f.Path, &st) == nil {
				f.Modified = time.Unix(st.Mtim.Unix()).UTC()
				switch {
				case st.Mode&unix.S_IFMT != unix.S_IFREG:
					f.Size = 0
				case r.Size == nil: // CRIU does not save the size if the file is only appended to
					f.Size = uint64(st.Size)
				}
			}
		}
		f.Written = f.Written || r.GetFlags()&unix.O_ACCMODE != unix.O_RDONLY
	}
	for _, name := range slices.Sorted(maps.Keys(found)) {
		m.Files = append(m.Files, *found[name])
	}
	return err
}

func readFiles(dir string) ([]*fdinfo.FileEntry, error) {
	return readImage[*fdinfo.FileEntry](filepath.Join(dir, "files.img"))
}

// readPause returns how long the processes were frozen, as CRIU measured it. It returns 0 if
// CRIU did not record this.
func readPause(dir string) (pause time.Duration) {
	all, _ := readImage[*stats.StatsEntry](filepath.Join(dir, "stats-dump"))
	for _, e := range all {
		pause = time.Duration(e.GetDump().GetFreezingTime()+e.GetDump().GetFrozenTime()) * time.Microsecond
	}
	return pause
}

// imageNames lists the image files in a directory. A restart needs no other file that CRIU has
// written there.
func imageNames(dir string) (names []string, err error) {
	all, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range all {
		if e.Type().IsRegular() && strings.HasSuffix(e.Name(), ".img") {
			names = append(names, e.Name())
		}
	}
	return names, nil
}
