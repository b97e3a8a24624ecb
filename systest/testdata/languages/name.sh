# Tries the lock whose name is in the file "name" from Java, Node, Python and the shell. Each try prints "busy" or "granted".
name=$(cat name)
java -cp . Name
java -cp . -Dfile.encoding=ISO-8859-1 Name
node -e 'import("./lockerd.mjs")
	.then(({ withLock }) => withLock(process.argv[1], () => "granted", { options: ["--try"] }))
	.then(console.log, (error) => console.log(error.code))' "$name"
"$PYTHON" -c 'import lockerd, sys
try:
    lockerd.Lock(sys.argv[1], 0)(print)("granted")
except lockerd.Busy:
    print("busy")' "$name"
. ./lockerd.sh
lockerd_lock -n "$name" 2>/dev/null
case $? in
0) lockerd_unlock && echo granted ;;
75) echo busy ;;
esac
