// Package testjob runs real jobs under lockersh, on the hosts of package testhost, and judges
// whether two jobs of one lock ever ran at the same time.
//
// The judge uses nothing of lockerd. It has two witnesses, and both are the kernel's:
//
//   - Each worker process holds a flock(2) on a file until it has ended. The next job first tries to
//     take these locks. If it cannot, an earlier worker still exists.
//   - Each worker appends a step to a journal ten times a second. A step that follows the start of
//     another job shows that the worker not only existed, but ran.
//
// Workers go on until [Job.Finish], or until they have handled a signal. So a slow machine can hide an
// overlap, but cannot make the judge report a false one.
package testjob
