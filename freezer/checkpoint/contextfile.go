package checkpoint

import (
	"archive/tar"
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/klauspost/compress/zstd"
)

const (
	copyBuffer = 256 << 10
	blockSize  = 512 // tar's block size
)

// sumParts fills in m.Parts with the size and checksum of each image in dir. The images were
// written just now, so they are mostly read from the page cache.
func (m *Manifest) sumParts(dir string) error {
	names, err := imageNames(dir)
	if err != nil {
		return err
	}
	buf := make([]byte, copyBuffer)
	for _, name := range names {
		sum := crc32.New(castagnoli)
		size, err := copyPart(sum, filepath.Join(dir, name), buf)
		if err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		m.Parts = append(m.Parts, Part{Name: name, Size: size, Sum: fmt.Sprintf("%08x", sum.Sum32())})
	}
	return nil
}

// onlyReader hides all other methods of a reader, so that io.CopyBuffer uses the given buffer.
type onlyReader struct{ io.Reader }

type onlyWriter struct{ io.Writer }

func copyPart(w io.Writer, path string, buf []byte) (size int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return io.CopyBuffer(onlyWriter{w}, onlyReader{f}, buf)
}

// writeContext writes a context file: a tar archive whose members are the manifest, and then CRIU's
// images from dir. The manifest calls these images parts.
func writeContext(w io.Writer, m *Manifest, dir string, compress bool) error {
	if compress {
		z, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest))
		if err != nil {
			return err
		}
		return errors.Join(writeTar(z, m, dir), z.Close())
	}
	buffered := bufio.NewWriterSize(w, copyBuffer)
	if err := writeTar(buffered, m, dir); err != nil {
		return err
	}
	return buffered.Flush()
}

func writeTar(w io.Writer, m *Manifest, dir string) error {
	out := tar.NewWriter(w)
	text, err := m.encode()
	if err != nil {
		return err
	}
	if len(text) > maxManifest {
		return fmt.Errorf("the manifest would have %d bytes", len(text))
	}
	if err := out.WriteHeader(m.header(manifestName, int64(len(text)))); err != nil {
		return err
	}
	if _, err := out.Write(text); err != nil {
		return err
	}
	buf := make([]byte, copyBuffer)
	for _, p := range m.Parts {
		if err := out.WriteHeader(m.header(p.Name, p.Size)); err != nil {
			return err
		}
		if _, err := copyPart(out, filepath.Join(dir, p.Name), buf); err != nil {
			return err
		}
	}
	return out.Close()
}

// header returns the tar header of a member. Every field has a fixed value or one from the
// manifest, because contextReader.checkHeader compares all bytes of the header.
func (m *Manifest) header(name string, size int64) *tar.Header {
	return &tar.Header{Typeflag: tar.TypeReg, Name: name, Size: size, Mode: 0o600, ModTime: m.Created.Truncate(time.Second), Format: tar.FormatGNU}
}

// blockReader is the input of a [tar.Reader]. It fails if the padding after a member is not zero.
// It also remembers the last block that was read, which after [tar.Reader.Next] is the raw header.
type blockReader struct {
	r    io.Reader
	pad  int64 // how many of the next bytes must be zero
	last []byte
}

var errPadding = errors.New("the bytes after it are not zero")

func (b *blockReader) Read(p []byte) (int, error) {
	n, err := b.r.Read(p)
	fill := min(int64(n), b.pad)
	b.pad -= fill
	if len(bytes.Trim(p[:fill], "\x00")) > 0 {
		return 0, errPadding
	}
	b.last = append(b.last, p[max(0, n-blockSize):n]...)
	b.last = b.last[max(0, len(b.last)-blockSize):]
	return n, err
}

// zstdMagic begins a frame (RFC 8878, section 3.1.1).
var zstdMagic = []byte{0x28, 0xB5, 0x2F, 0xFD}

// contextReader reads a context file from its beginning.
type contextReader struct {
	blocks   *blockReader
	tar      *tar.Reader
	manifest *Manifest
	close    func()
}

// openContext reads the manifest.
func openContext(r io.Reader) (*contextReader, error) {
	in := bufio.NewReaderSize(r, 64<<10)
	first, err := in.Peek(len(zstdMagic))
	if err != nil && err != io.EOF {
		return nil, readError(err)
	}
	c := &contextReader{blocks: &blockReader{r: in}, close: func() {}}
	if bytes.Equal(first, zstdMagic) {
		z, err := zstd.NewReader(in, zstd.WithDecoderMaxWindow(16<<20))
		if err != nil {
			return nil, damaged("the compressed data", err.Error())
		}
		c.blocks.r, c.close = z, z.Close
	}
	c.tar = tar.NewReader(c.blocks)
	if err := c.readManifest(); err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

func (c *contextReader) readManifest() error {
	h, err := c.tar.Next()
	header := bytes.Clone(c.blocks.last)
	switch {
	case err != nil && readError(err) != nil:
		return readError(err)
	case err != nil && len(header) < blockSize && bytes.HasPrefix([]byte(manifestName), header[:min(len(header), len(manifestName))]):
		return damaged("the header of "+manifestName, "the file ends in the middle of it")
	case err != nil:
		return fail(Perm, syscall.EINVAL, "%w: it is not a context file: %w", ErrDamaged, err)
	case h.Name != manifestName:
		return fail(Perm, syscall.EINVAL, "%w: it is not a context file: it begins with %.40q", ErrDamaged, h.Name)
	case h.Size > maxManifest:
		return damaged(manifestName, "it is too long")
	}
	text, err := io.ReadAll(c.tar)
	if err != nil {
		return partError(manifestName, err)
	}
	c.expectPadding(int64(len(text)))
	if c.manifest, err = decodeManifest(text); err != nil {
		return err
	}
	return c.checkHeader(header, manifestName, h.Size)
}

// checkHeader fails unless a raw header is byte for byte what writeTar writes. Comparing the parsed
// fields would miss damage: tar can encode the same fields in several ways, and its checksum is
// weak.
func (c *contextReader) checkHeader(written []byte, name string, size int64) error {
	var ours bytes.Buffer
	if err := tar.NewWriter(&ours).WriteHeader(c.manifest.header(name, size)); err != nil {
		return damaged(name, err.Error())
	}
	if !bytes.Equal(ours.Bytes(), written) {
		return damaged(name, "its header was changed")
	}
	return nil
}

// expectPadding makes the reader expect zeros after size bytes, up to the end of the block.
func (c *contextReader) expectPadding(size int64) { c.blocks.pad = -size & (blockSize - 1) }

// unpack compares all parts with the manifest. It writes them to the directory dir, unless dir
// is empty.
func (c *contextReader) unpack(dir string) error {
	defer c.close()
	buf := make([]byte, copyBuffer)
	last := manifestName
	for _, p := range c.manifest.Parts {
		h, err := c.tar.Next()
		switch {
		case err == io.EOF:
			return damaged(p.Name, "it is missing")
		case errors.Is(err, errPadding):
			return damaged(last, err.Error())
		case err != nil:
			return partError(p.Name, err)
		case h.Name != p.Name || h.Typeflag != tar.TypeReg:
			return damaged(p.Name, fmt.Sprintf("%.40q was found instead", h.Name))
		case h.Size != p.Size:
			return damaged(p.Name, fmt.Sprintf("it has %d bytes, not %d", h.Size, p.Size))
		}
		if err := c.checkHeader(c.blocks.last, p.Name, p.Size); err != nil {
			return err
		}
		if err := c.unpackPart(p, dir, buf); err != nil {
			return err
		}
		c.expectPadding(p.Size)
		last = p.Name
	}
	if _, err := io.CopyN(io.Discard, c.blocks, c.blocks.pad); err != nil {
		return partError(last, err)
	}
	const end = 2 * blockSize // tar ends with zeros
	c.blocks.pad = end
	n, err := io.CopyBuffer(onlyWriter{io.Discard}, onlyReader{c.blocks}, buf)
	switch {
	case errors.Is(err, errPadding):
		return damaged("the end", "it has other bytes than zeros")
	case err != nil:
		return partError("the end", err)
	case n < end:
		return damaged("the end", "it is missing")
	case n > end:
		return damaged("the end", "more data follows")
	}
	return nil
}

func (c *contextReader) unpackPart(p Part, dir string, buf []byte) error {
	sum := crc32.New(castagnoli)
	var to io.Writer = sum
	var f *os.File
	if dir != "" {
		var err error
		f, err = os.OpenFile(filepath.Join(dir, p.Name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return classify(err, "unpack the context file")
		}
		defer f.Close()
		to = io.MultiWriter(sum, f)
	}
	_, err := io.CopyBuffer(to, onlyReader{c.tar}, buf)
	if err == nil && f != nil {
		err = f.Close()
	}
	switch e := (*os.PathError)(nil); {
	case errors.As(err, &e) && (e.Op == "write" || e.Op == "close"): // NFS can report a failed write at close(2)
		return classify(err, "unpack the context file")
	case err != nil:
		return partError(p.Name, err)
	}
	if got := fmt.Sprintf("%08x", sum.Sum32()); got != p.Sum {
		return damaged(p.Name, "its checksum does not match")
	}
	return nil
}

// partError returns the error for a part that could not be read.
func partError(part string, err error) error {
	if e := readError(err); e != nil {
		return e
	}
	if errors.Is(err, io.ErrUnexpectedEOF) || err == io.EOF {
		return damaged(part, "the file ends in the middle of it")
	}
	return damaged(part, err.Error())
}

// readError wraps a system error from reading the file. It returns nil for any other error.
func readError(err error) error {
	var errno syscall.Errno
	if errors.As(err, &errno) {
		return fail(Args, errno, "read the context file: %w", err)
	}
	return nil
}

// Inspect reads the manifest of a context file. If all is true, Inspect also checks every other
// member against the manifest.
func Inspect(r io.Reader, all bool) (*Manifest, error) {
	c, err := openContext(r)
	if err != nil {
		return nil, err
	}
	defer c.close()
	if !all {
		return c.manifest, nil
	}
	return c.manifest, c.unpack("")
}
