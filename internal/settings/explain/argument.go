package explain

import "github.com/lockerd/lockerd/internal/rules/shellword"

// Argument quotes a name as the last word of a command that people may paste into a shell.
func Argument(name string) string { return shellword.Last(name) }
