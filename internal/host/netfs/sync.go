package netfs

import "errors"

// AllDevices makes [Sync] wait for every file system of the host.
const AllDevices = ""

// ErrNoAnswer means that the kernel has given a call up, as on a soft mount. The call may still arrive.
var ErrNoAnswer = errors.New("the file server has not answered")
