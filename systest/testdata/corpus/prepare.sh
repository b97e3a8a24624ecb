# Fills the directory of a run.
mkdir build
touch keep.o build/old.o
printf 'apple\npear\ncherry\n' >fruit.txt
printf 'name count\nbolt 4\nnut 9\n' >table.csv
echo figures >'annual report.txt'
printf 'all:\n\techo built >build/program\n\techo done\n' >Makefile
printf '#!/bin/sh\necho "deploying $*"\n' >deploy.sh
echo 'echo run by sh' >no-interpreter-line
cat >start-daemon <<'END'
#!/bin/sh
setsid -f sh -c 'until [ -e go ]; do sleep 0.05; done; echo late line && touch gone'
END
chmod +x deploy.sh no-interpreter-line start-daemon
