package transport

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
)

// FrameHeader is the size of a frame's header in bytes: the length of the
// payload (u32, big-endian) and its kind (u8).
const FrameHeader = 5

// frameStep is how many bytes ReadFrame adds to a full buffer before it waits for more data. The
// buffer grows only as data arrives, so a header that announces a long frame costs little memory.
const frameStep = 64 << 10

// errFrameTooLarge is returned by [ReadFrame] for a payload that exceeds the limit. The stream
// cannot be used after that.
var errFrameTooLarge = errors.New("frame too large")

// AppendFrame appends one frame to dst. A payload must be shorter than 4 GiB. It must also be
// within the limit that the receiver passes to [ReadFrame].
func AppendFrame(dst []byte, kind byte, payload []byte) []byte {
	return AppendFrameOf(dst, kind, payload)
}

// AppendFrameOf is [AppendFrame] for a payload in several parts.
func AppendFrameOf(dst []byte, kind byte, parts ...[]byte) []byte {
	size := 0
	for _, p := range parts {
		size += len(p)
	}
	dst = binary.BigEndian.AppendUint32(dst, uint32(size))
	dst = append(dst, kind)
	for _, p := range parts {
		dst = append(dst, p...)
	}
	return dst
}

// ReadFrame reads one frame, with a payload of at most limit bytes. The payload uses the
// memory of buf if buf is large enough. A caller that no longer needs the payload can pass it
// as buf to the next call. At the end of the stream the error is io.EOF between frames and
// io.ErrUnexpectedEOF within one.
func ReadFrame(r *bufio.Reader, buf []byte, limit int) (kind byte, payload []byte, err error) {
	h, err := r.Peek(FrameHeader)
	if err != nil {
		if err == io.EOF && len(h) > 0 {
			err = io.ErrUnexpectedEOF
		}
		return 0, buf[:0], err
	}
	size, kind := binary.BigEndian.Uint32(h), h[4]
	if uint64(size) > uint64(max(limit, 0)) {
		return 0, buf[:0], fmt.Errorf("%w: it has %d bytes, and at most %d are allowed", errFrameTooLarge, size, limit)
	}
	if _, err := r.Discard(FrameHeader); err != nil {
		return 0, buf[:0], err
	}
	payload = buf[:0]
	for n := int(size); len(payload) < n; {
		have := len(payload)
		step := min(n-have, max(frameStep, cap(payload)-have))
		payload = slices.Grow(payload, step)[:have+step]
		if _, err := io.ReadFull(r, payload[have:]); err != nil {
			if err == io.EOF {
				err = io.ErrUnexpectedEOF
			}
			return 0, payload[:0], err
		}
	}
	return kind, payload, nil
}
