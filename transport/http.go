package transport

// ProgramHeader marks an HTTP request to a node as sent by a program, not by a web page. The
// node accepts such a request with any name in its Host header. Scripts of web pages cannot set
// ProgramHeader, because the Fetch standard forbids them to set headers that begin with Sec-.
const ProgramHeader = "Sec-Lockerd-Program"

// AskServerHeader marks an agent's refusal of a request that a server would accept from the same administrator.
const AskServerHeader = "Lockerd-Ask-Server"
