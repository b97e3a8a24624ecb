package ident

import (
	"fmt"
	"strings"
)

// This file has the part of an owner's name that says which subshells have taken a lock for their shell.

// SubshellMark returns what follows the host in the owner name HOST_PID_USER, for one subshell.
func SubshellMark(pid int32, start uint64) string { return fmt.Sprintf("+%d.%d", pid, start) }

// Subshells returns the PID and Start of each mark in an owner's name. It returns nil if a mark is malformed.
func Subshells(owner string) (list []Process) {
	_, marks, found := strings.Cut(owner, "+")
	if !found {
		return nil
	}
	marks, _, _ = strings.Cut(marks, "_")
	for text := range strings.SplitSeq(marks, "+") {
		var p Process
		_, err := fmt.Sscanf(text, "%d.%d", &p.PID, &p.Start)
		if err != nil || p.PID <= 0 {
			return nil
		}
		list = append(list, p)
	}
	return list
}
