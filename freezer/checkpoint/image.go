package checkpoint

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"google.golang.org/protobuf/proto"
)

// image is an image file of CRIU. It begins with two 32-bit magic numbers; the second tells its kind.
// Protobuf messages follow, each with a 32-bit length before it. See include/magic.h and
// images/*.proto of CRIU.
type image struct {
	magic   []byte
	entries [][]byte
}

const (
	imageCommon  = 0x54564319 // the first magic number of most images since CRIU 1.6
	imageService = 0x55105940 // the first magic number of CRIU's service images
)

// maxImage is the largest image that we read as a whole, in bytes. We parse only images that are
// lists, for example of files, with a few hundred bytes for each entry. The much larger images of
// memory are copied without being parsed.
const maxImage = 256 << 20

var errImage = errors.New("not an image of CRIU")

func parseImage(data []byte) (*image, error) {
	if len(data) < 8 {
		return nil, errImage
	}
	if first := binary.LittleEndian.Uint32(data); first != imageCommon && first != imageService {
		return nil, errImage
	}
	img := &image{magic: data[:8]}
	for rest := data[8:]; len(rest) > 0; {
		message, after, ok := cutMessage(rest)
		if !ok {
			return nil, errImage
		}
		img.entries, rest = append(img.entries, message), after
	}
	return img, nil
}

// cutMessage splits one length-prefixed message off the front of data. It returns false if data
// is too short.
func cutMessage(data []byte) (message, rest []byte, ok bool) {
	if len(data) < 4 || uint64(binary.LittleEndian.Uint32(data)) > uint64(len(data)-4) {
		return nil, nil, false
	}
	end := 4 + binary.LittleEndian.Uint32(data)
	return data[4:end], data[end:], true
}

func (img *image) bytes() []byte {
	data := append([]byte(nil), img.magic...)
	for _, e := range img.entries {
		data = binary.LittleEndian.AppendUint32(data, uint32(len(e)))
		data = append(data, e...)
	}
	return data
}

// readImage returns the messages of an image. A missing file counts as an empty one, because
// CRIU leaves out images that it does not need.
func readImage[M proto.Message](path string) (all []M, err error) {
	err = editImage(path, func(m M) bool {
		all = append(all, m)
		return false
	})
	return all, err
}

// editImage calls edit for every message of an image. If edit returns true, the changed message
// is saved.
func editImage[M proto.Message](path string, edit func(M) (changed bool)) error {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxImage+1))
	if err != nil {
		return err
	}
	if len(data) > maxImage {
		return fmt.Errorf("%s: %w: it has more than %d bytes", path, errImage, maxImage)
	}
	img, err := parseImage(data)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	edited := false
	for i, e := range img.entries {
		var kind M // nil, but ProtoReflect needs only its type to make a new message
		m := kind.ProtoReflect().New().Interface().(M)
		if err := proto.Unmarshal(e, m); err != nil {
			return fmt.Errorf("%s: %w: %w", path, errImage, err)
		}
		if !edit(m) {
			continue
		}
		edited = true
		if img.entries[i], err = proto.Marshal(m); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
	if !edited {
		return nil
	}
	return os.WriteFile(path, img.bytes(), 0o600)
}
