package options

import "github.com/lockerd/lockerd/client"

// describeJob tells the cluster how to judge the run of a command.
func (s *Options) describeJob(words []string) {
	s.locker.Job = client.Job{
		Reports:   !s.Exec,
		Resumes:   s.Batch != nil && s.Batch.Dir != "",
		Attended:  s.terminal,
		Arguments: words,
	}
}
