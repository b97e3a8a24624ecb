# job.sh KIND does three steps that change files, and then writes the file "result". In the middle of step N, it waits
# for the file go.N. If the file die.N exists, its process group is killed there instead.
set -e
case $1 in
gate)
	touch "at.$2"
	[ ! -e "die.$2" ] || kill -KILL 0
	until [ -e "go.$2" ]; do sleep 0.5; done
	exit
	;;
parts)
	for n in 1 2 3; do
		{ echo "begin $n"; sh "$0" gate $n; echo "end $n"; } >part.tmp
		mv part.tmp $n.out
	done
	;;
append)
	for n in 1 2 3; do
		echo "begin $n" >>all.out; sh "$0" gate $n; echo "end $n" >>all.out
	done
	;;
sqlite)
	python3 -c 'import sqlite3, subprocess, sys
db = sqlite3.connect("db")
db.execute("create table if not exists steps (n)")
for n in "123":
    with db: db.execute("insert into steps values (?)", n)
    subprocess.run(["sh", sys.argv[1], "gate", n], check=True)
print(db.execute("select n from steps").fetchall(), db.execute("pragma integrity_check").fetchall())' "$0" >db.out
	;;
make)
	printf '%%.out:\n\techo begin $* >$@; sh %s gate $*; echo end $* >>$@\n' "$0" >Makefile
	MAKEFLAGS='' make -s 1.out 2.out 3.out
	;;
input)
	for n in 1 2 3; do
		echo "item $n" >input; sh "$0" gate $n; cp input $n.out
	done
	;;
esac
cat ./*.out >result
