package options

import (
	"errors"
	"strconv"
	"strings"
)

// DockerMode is the value of --docker: true, false or "all".
type DockerMode struct{ On, All bool }

// Set implements pflag.Value, like String and Type.
func (d *DockerMode) Set(text string) error {
	word := strings.ToLower(strings.TrimSpace(text))
	on, err := strconv.ParseBool(word)
	all := word == "all"
	if err != nil && !all {
		return errors.New("wants all, true or false")
	}
	*d = DockerMode{on || all, all}
	return nil
}

func (d *DockerMode) String() string { return strconv.FormatBool(d.On) }

func (d *DockerMode) Type() string { return "boolfunc" } // see killRest
