package consoleproxy

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// Browser returns the command that opens an address, or nil if the user has no browser here. $BROWSER
// is a list of commands with colons between them, in which %s stands for the address.
func Browser(address string) (*exec.Cmd, error) {
	chosen := strings.TrimSpace(os.Getenv("BROWSER"))
	choices := chosen
	if chosen == "" && os.Getenv("DISPLAY")+os.Getenv("WAYLAND_DISPLAY") != "" {
		choices = "xdg-open:x-www-browser:firefox:chromium"
	}
	for choice := range strings.SplitSeq(choices, ":") {
		words := strings.Fields(strings.ReplaceAll(choice, "%s", address))
		if isProgram(choice) { // its path may have blanks
			words = []string{choice}
		}
		if len(words) == 0 || !isProgram(words[0]) {
			continue
		}
		if !strings.Contains(choice, "%s") {
			words = append(words, address)
		}
		cmd := exec.Command(words[0], words[1:]...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Ctrl-C must not close the user's other tabs
		return cmd, nil
	}
	if chosen != "" {
		return nil, errors.New("$BROWSER names no installed program")
	}
	return nil, nil
}

func isProgram(name string) bool {
	_, err := exec.LookPath(name)
	return err == nil
}
