"""`temps cluster create --recover`, with the package that the cluster keeps in its bucket."""

import json
import re
import unittest

from world import World, released_packages, wait_until
from world.services import ACCESS_KEY, BUCKET, REGION, SECRET_KEY

# Only the package of the foreign cluster has this line.
MARK = "# foreign"
MARKED_FILE = "/usr/share/temps/server.toml"
ERASE = """systemctl stop temps-http.socket temps-https.socket temps
    kill -9 "$(cat /var/lib/temps/edge.pid)"; docker ps -aq | xargs -r docker rm -f; rm -r /var/lib/temps/* /etc/temps/server.toml"""
FILES = """{ dpkg-query -L temps | sort | xargs stat -c '%n %a %U'; dpkg-query -W -f '${Conffiles}' temps; } | grep -v /etc/temps
    md5sum /usr/bin/temps"""


class Recover(unittest.TestCase):
    def test_client_bucket_and_key_suffice(self) -> None:
        with World("a", "b") as world:
            a, b = world.servers.values()
            bucket = world.bucket_flags()
            self.protect_upgraded_cluster(world, bucket)
            files = a.run(FILES).stdout
            recipient = json.loads(world.run("temps cluster status --json").stdout)["recovery_key"]["recipient"]
            world.run("ssh root@a tar -C /srv -c share | ssh root@b tar -C /srv -x")
            # The bucket also keeps the package from before the upgrade.
            own_packages, version = packages_in_bucket(world), world.run("temps --version").stdout.split()[1]
            (own_package,) = [key for key in own_packages if f"/temps_{version}_" in key]

            a.run(ERASE)
            foreign_backup = self.run_foreign_cluster(world, bucket, recipient)
            a.run("ip link set eth0 down && ip link set eth1 down && systemctl --no-block stop 'temps*'")
            (foreign_package,) = set(packages_in_bucket(world)) - set(own_packages)
            foreign_name = foreign_package.rsplit("/", 1)[1]
            s3(world, f"/{own_package.rsplit('/', 1)[0]}/{foreign_name}", f"-X PUT -H 'x-amz-copy-source: /{BUCKET}/{foreign_package}'")

            # This laptop has no packages, no login and no file but the key.
            world.run("mkdir empty && cp recovery.key empty")
            temps = "cd empty && HOME=$PWD temps"
            recover = f"{temps} cluster create root@b --recover --key-file recovery.key"
            refusal = world.run(f"{recover} {bucket} --backup {foreign_backup}", check=False)
            self.assertEqual((refusal.returncode, "is from another cluster" in refusal.stderr), (6, True), refusal.stderr)
            self.assertIn("0.17 or newer", world.run(f"{recover} {bucket} --from {released_packages('0.15.0')}", check=False).stderr)
            self.assertIn("proves that the cluster saved it", world.run(f"{recover} --backups /srv/share --dry-run").stderr)
            output = world.run(f"{recover} {bucket} 2>&1").stdout
            print(output)
            for text in [f"root@b: Skipped {foreign_backup}: the backup is from another cluster", f"Skipped {foreign_name}"]:
                self.assertIn(text, output)

            self.assertIn("v1", world.run(f"curl -fsS -m 10 --connect-to ::{b.public_ip}: http://hello.apps.example.com/").stdout)
            self.assertNotIn(MARK, b.run(f"cat {MARKED_FILE}").stdout)
            self.assertNotIn("/etc/temps", b.run("dpkg-query -L temps").stdout, "the package has the settings of a node")
            self.assertEqual(b.run(FILES).stdout, files)
            self.assertEqual(b.run("dpkg --audit").stdout, "")
            self.assertRegex(world.run(f"{temps} backups").stdout, r"offsite .* ok, the default +\d\S+ for a\w+64")

    def protect_upgraded_cluster(self, world: World, bucket: str) -> None:
        """Begins with a released version, and with a package that no machine keeps."""
        world.run(f"temps cluster create root@a --domain apps.example.com --key-file recovery.key --from {released_packages('0.17.0')}")
        world.run(f"temps backups add offsite {bucket.replace('--backups', '--to')}")
        wait_until("the bucket has a backup", lambda: destination(world, "offsite")["last"], 60)
        world.run("temps nodes upgrade -y && ssh root@a rm -r /var/cache/temps")
        version = world.run("temps --version").stdout.split()[1]
        wait_until("the bucket has the new package before the switch", lambda: version in str(packages_in_bucket(world)), 180)
        world.servers["a"].run("install -d -o temps /srv/share")
        world.run("temps cluster upgrade -y && temps backups add share --to /srv/share")
        world.run("temps backups protect offsite -y && temps deploy hello hello -y")
        wait_until("the bucket has the image", lambda: re.search("code +nothing +nothing", world.run("temps backups").stdout), 180)
        wait_until("both have the package", lambda: all(destination(world, name)["package"] for name in ["offsite", "share"]), 180)
        self.assertEqual(destination(world, "offsite")["package"]["version"], version)
        # The recovered cluster would not find this directory writable.
        world.run("temps backups rm share")
        previous = destination(world, "offsite")["last"]
        world.run("temps backups run offsite")
        wait_until("the bucket has a new backup", lambda: destination(world, "offsite")["last"] != previous, 60)

    def run_foreign_cluster(self, world: World, bucket: str, recipient: str) -> str:
        """Lets another cluster save its backup and package to the bucket, and returns the name of the backup."""
        world.run("rm -r .config/temps && temps cluster create root@a --domain other.example.com")
        body = json.dumps({"recipient": recipient, "verifier": "0" * 64})
        headers = '-H "Authorization: Bearer $(cat /var/lib/temps/admin-token)" -H "Content-Type: application/json"'
        a = world.servers["a"]
        a.run(f"curl -fsSk -X PUT {headers} -d '{body}' https://{a.private_ip}:7400/api/v1/recovery-key")
        a.run(f"echo '{MARK}' >>{MARKED_FILE}")
        world.run(f"temps backups add offsite {bucket.replace('--backups', '--to')}")
        wait_until("the bucket has the foreign package", lambda: destination(world, "offsite")["package"], 180)
        return destination(world, "offsite")["last"]["file"]


def destination(world: World, name: str) -> dict[str, dict[str, str]]:
    places: list[dict[str, dict[str, str]]] = json.loads(world.run("temps backups --json").stdout)["places"]
    return next(place for place in places if str(place["name"]) == name)


def packages_in_bucket(world: World) -> list[str]:
    return re.findall(r"<Key>([^<]*\.deb)</Key>", s3(world, "?list-type=2"))


def s3(world: World, path: str, flags: str = "") -> str:
    login = f"--aws-sigv4 aws:amz:{REGION}:s3 --user {ACCESS_KEY}:{SECRET_KEY} -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD'"
    return world.run(f"curl -sS --fail-with-body {login} {flags} 'http://127.0.0.1:3900/{BUCKET}{path}'").stdout
