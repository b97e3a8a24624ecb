package disk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// size is the size of an image. It is much more than the free space that a node requires (64
// MiB).
const size = 192 << 20

// filler is the name of the file that fills a disk.
const filler = "filler"

// Disk is a mounted file system in an image.
type Disk struct {
	Dir   string // mount point
	image *os.File
}

// New makes a file system and mounts it in a new directory dir/name. The image is named after that
// directory, so "jx sweep" can tell which run a loop device belongs to.
func New(dir, name string) (*Disk, error) {
	d := &Disk{Dir: filepath.Join(dir, name)}
	err := os.Mkdir(d.Dir, 0o700)
	if err == nil {
		d.image, err = newImage(d.Dir)
	}
	if err == nil {
		err = d.format()
	}
	if err != nil {
		return nil, fmt.Errorf("make a disk: %w", err)
	}
	return d, nil
}

// newImage makes an empty image. It is a memfd, because a file in a tmpfs cannot be sealed; see
// Disk.seal.
func newImage(name string) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("make an image: %w", err)
	}
	f := os.NewFile(uintptr(fd), name)
	return f, f.Truncate(size)
}

// format makes a file system in the image and mounts it.
func (d *Disk) format() error {
	// Reserve no blocks for root: the nodes run as root, and would use such blocks to write after Fill.
	// Write all inode tables and the journal now, not later in a kernel thread.
	cmd := exec.Command("mkfs.ext4", "-q", "-F", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0", "/proc/self/fd/3")
	cmd.ExtraFiles = []*os.File{d.image}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w: %s", cmd, err, bytes.TrimSpace(out))
	}
	return d.mount()
}

// Wipe replaces the file system by an empty one. Before the call, all processes that use the
// old file system must have ended.
func (d *Disk) Wipe() error {
	err := d.unplug()
	if err == nil {
		err = d.format()
	}
	if err != nil {
		return fmt.Errorf("wipe %s: %w", d.Dir, err)
	}
	return nil
}

func (d *Disk) mount() error {
	loop, err := attachLoop(d.image)
	if err == nil {
		// The kernel detaches the loop device when the file system is unmounted.
		defer loop.Close()
		err = unix.Mount(loop.Name(), d.Dir, "ext4", unix.MS_NOATIME, "")
	}
	if err != nil {
		return fmt.Errorf("mount %s: %w", d.Dir, err)
	}
	return nil
}

// attachLoop makes a loop device for an image; see loop(4).
func attachLoop(image *os.File) (*os.File, error) {
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()
	for end := time.Now().Add(kernelTimeout); ; time.Sleep(time.Millisecond) {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, fmt.Errorf("find a free loop device: %w", err)
		}
		loop, err := os.OpenFile(fmt.Sprint("/dev/loop", n), os.O_RDWR, 0)
		if err == nil {
			c := unix.LoopConfig{Fd: uint32(image.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
			if err = unix.IoctlLoopConfigure(int(loop.Fd()), &c); err == nil {
				return loop, nil
			}
			_ = loop.Close()
		}
		// Another process may have taken the device, or its file in /dev may not exist yet.
		if again := errors.Is(err, unix.EBUSY) || errors.Is(err, os.ErrNotExist); !again || time.Now().After(end) {
			return nil, fmt.Errorf("make a loop device: %w", err)
		}
	}
}

// Close unmounts the disk.
func (d *Disk) Close() error {
	_ = d.Thaw() // fails if it is not frozen
	if err := d.unmount(); err != nil {
		return err
	}
	return d.image.Close()
}

// kernelTimeout limits the retries while a loop device or a mount is busy.
const kernelTimeout = 5 * time.Second

// unmount unmounts the file system. If a process still uses it, unmount retries for up to
// kernelTimeout.
func (d *Disk) unmount() error {
	var err error
	for end := time.Now().Add(kernelTimeout); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if err = unix.Unmount(d.Dir, 0); !errors.Is(err, unix.EBUSY) {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("unmount %s: %w", d.Dir, err)
	}
	return nil
}

// The first two constants are from ioctl_xfs_goingdown(2), which ext4 supports too. The others are
// FIFREEZE and FITHAW from linux/fs.h.
const (
	ioctlGoingDown = 0x8004587d
	noLogFlush     = 2
	ioctlFreeze    = 0xc0045877
	ioctlThaw      = 0xc0045878
)

// PowerOff shuts the file system down without writing anything. All data that was not synced to the
// disk is lost, and every call fails with EIO.
//
// To simulate a loss of power, first send SIGSTOP to the processes that use the file system, so
// that they see no error. To simulate a broken disk, let these processes run. In both cases, kill
// the processes before PowerOn.
func (d *Disk) PowerOff() error {
	f, err := os.Open(d.Dir)
	if err != nil {
		return fmt.Errorf("power off %s: %w", d.Dir, err)
	}
	defer f.Close()
	if err := unix.IoctlSetPointerInt(int(f.Fd()), ioctlGoingDown, noLogFlush); err != nil {
		return fmt.Errorf("power off %s: %w", d.Dir, err)
	}
	return nil
}

// WearOut makes all writes to the device fail, while reads still work. write(2) still succeeds,
// because the data goes to the page cache. fsync(2) then reports EIO. The data is only in the page
// cache and will be lost. Finally the file system becomes read-only, because it cannot write its
// journal.
func (d *Disk) WearOut() error {
	if err := d.seal(); err != nil {
		return fmt.Errorf("wear %s out: %w", d.Dir, err)
	}
	return nil
}

// seal makes all writes to the image fail, including those of a loop device: see F_SEAL_WRITE in
// fcntl(2).
func (d *Disk) seal() error {
	_, err := unix.FcntlInt(d.image.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_WRITE)
	return err
}

// unplug unmounts the file system, and replaces the image by a copy.
//
// The copy protects the next mount from late writes of the old one. Another process may have
// created a mount namespace, which inherits all mounts (mount_namespaces(7)). The old file system
// then stays mounted there, and its loop device writes its cached blocks much later. If the next
// mount used the same image, these blocks would overwrite newer data.
func (d *Disk) unplug() error {
	if err := d.unmount(); err != nil {
		return err
	}
	if err := d.seal(); err != nil {
		return fmt.Errorf("seal an image: %w", err)
	}
	return d.replaceImage()
}

// replaceImage replaces a sealed image by a writable copy.
func (d *Disk) replaceImage() error {
	next, err := newImage(d.Dir)
	if err != nil {
		return err
	}
	for at := int64(0); ; {
		if at, err = unix.Seek(int(d.image.Fd()), at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			break // no more data
		}
		end := at
		if err == nil {
			end, err = unix.Seek(int(d.image.Fd()), at, unix.SEEK_HOLE)
		}
		if err == nil {
			_, err = io.Copy(io.NewOffsetWriter(next, at), io.NewSectionReader(d.image, at, end-at))
		}
		if err != nil {
			return errors.Join(fmt.Errorf("copy an image: %w", err), next.Close())
		}
		at = end
	}
	err = d.image.Close()
	d.image = next
	return err
}

// PowerOn mounts the disk again, after PowerOff or WearOut. The kernel recovers the file system
// from its journal.
func (d *Disk) PowerOn() error {
	err := d.unplug()
	if err == nil {
		err = d.mount()
	}
	if err != nil {
		return fmt.Errorf("repair %s: %w", d.Dir, err)
	}
	return nil
}

// Freeze blocks all writes until Thaw.
func (d *Disk) Freeze() error { return d.freezeIoctl(ioctlFreeze) }

// Thaw ends Freeze. It returns an error if the disk is not frozen.
func (d *Disk) Thaw() error { return d.freezeIoctl(ioctlThaw) }

func (d *Disk) freezeIoctl(request uint) error {
	f, err := os.Open(d.Dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.IoctlSetInt(int(f.Fd()), request, 0)
}

// Slow freezes the disk again and again, each time for the duration pause. Between two freezes the
// disk is thawed only for a moment, which lets the blocked writes finish. So almost every fsync has
// to wait for the end of a freeze, however fast the disk is. The returned function stops the
// freezing, and returns the number of freezes.
func (d *Disk) Slow(pause time.Duration) (end func() (pauses int, err error), err error) {
	if err := d.Freeze(); err != nil {
		return nil, fmt.Errorf("slow %s down: %w", d.Dir, err)
	}
	stop := make(chan struct{})
	done := make(chan struct{})
	pauses := 1
	var failed error
	go func() {
		defer close(done)
		for {
			select {
			case <-stop:
			case <-time.After(pause):
			}
			if failed = d.Thaw(); failed != nil {
				return
			}
			select {
			case <-stop:
				return
			default:
			}
			if failed = d.Freeze(); failed != nil {
				return
			}
			pauses++
		}
	}()
	return func() (int, error) {
		close(stop)
		<-done
		if failed != nil {
			return pauses, fmt.Errorf("slow %s down: %w", d.Dir, failed)
		}
		return pauses, nil
	}, nil
}

// Fill fills the disk. The parameter left is the number of bytes that stay free. If fewer are free
// already, Fill does nothing.
func (d *Disk) Fill(left int64) error {
	var s unix.Statfs_t
	if err := unix.Statfs(d.Dir, &s); err != nil {
		return fmt.Errorf("fill %s: %w", d.Dir, err)
	}
	n := int64(s.Bavail)*s.Bsize - left
	if n <= 0 {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(d.Dir, filler), os.O_CREATE|os.O_WRONLY, 0o666)
	if err != nil {
		return fmt.Errorf("fill %s: %w", d.Dir, err)
	}
	defer f.Close()
	start, err := f.Seek(0, io.SeekEnd) // keep the space that an earlier Fill took
	if err != nil {
		return fmt.Errorf("fill %s: %w", d.Dir, err)
	}
	// The file system needs some blocks for its metadata. So ask for less when there is not
	// enough space.
	for off, chunk := int64(0), n; chunk >= s.Bsize && off < n; {
		chunk = min(chunk, n-off)
		err := unix.Fallocate(int(f.Fd()), 0, start+off, chunk)
		switch {
		case err == nil:
			off += chunk
		case errors.Is(err, unix.ENOSPC):
			chunk /= 2
		case !errors.Is(err, unix.EINTR):
			return fmt.Errorf("fill %s: %w", d.Dir, err)
		}
	}
	return nil
}

// Empty removes the file that Fill made, and syncs the file system, so that a loss of power cannot
// bring the file back.
func (d *Disk) Empty() error {
	err := os.Remove(filepath.Join(d.Dir, filler))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("empty %s: %w", d.Dir, err)
	}
	f, err := os.Open(d.Dir)
	if err != nil {
		return fmt.Errorf("empty %s: %w", d.Dir, err)
	}
	defer f.Close()
	return unix.Syncfs(int(f.Fd()))
}
