package request

// RefusedLineLock is the lock under which a refused command line is listed if the names of its locks are missing or
// doubtful. A success of the same job under any lock closes that failure, so the name is a part of the table's format.
const RefusedLineLock = "refused-line"

// StatusRefusedLine is the exit status of a refused command line.
const StatusRefusedLine = 64
