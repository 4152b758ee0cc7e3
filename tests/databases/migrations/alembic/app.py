import os

from sqlalchemy import Column, ForeignKey, Integer, String, Text, create_engine
from sqlalchemy.orm import Session, declarative_base

CHANGES = os.environ["CHANGES"].split()
engine = create_engine(os.environ["DATABASE_URL"], pool_size=30)
direct_engine = create_engine(os.environ["DATABASE_URL_DIRECT"], pool_size=30)
Base = declarative_base()


class User(Base):
    __tablename__ = "users"
    id = Column(Integer, primary_key=True)
    number = Column(Integer, nullable=False, index="index" in CHANGES)
    name = Column(String(200 if "widen" in CHANGES else 50), nullable=False)
    visits = Column(Text if "retype" in CHANGES else Integer)
    if "rename" in CHANGES:
        town = Column(Text)
    elif "drop" not in CHANGES:
        city = Column(Text)
    if "require" in CHANGES:
        plan = Column(Text, nullable=False, default="free")
    if "add" in CHANGES:
        phone = Column(Text)
    if "ignore" not in CHANGES:
        fax = Column(Text)
    if "lock" in CHANGES:
        note = Column(Text)


if "table" in CHANGES:

    class Order(Base):
        __tablename__ = "orders"
        id = Column(Integer, primary_key=True)
        user_id = Column(ForeignKey(User.id), nullable=False)


def application(request, respond):
    if number := request["PATH_INFO"].partition("/rows/")[2]:
        with Session(engine if int(number) % 2 else direct_engine) as session:
            session.add(user := User(number=int(number), name="Ada", visits=0))
            session.commit()
            user.visits += 1
            session.commit()
    respond("201 Created" if number else "200 OK", [])
    return []
